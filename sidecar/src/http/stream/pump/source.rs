//! What the source has sent -> which of it belongs to the body, and where the body ends.

use super::{Pump, PumpError, Rest};
use crate::http::{
    message::{Flaw, Part},
    stream::buffered_stream::BufferedStream,
};

/// What follows the last bytes of most bodies in chunks.
const END: &[u8] = b"\r\n0\r\n\r\n";

impl Pump {
    /// Finds what may go out of all that there is.
    pub(super) fn find_ready(
        &mut self,
        source: &mut BufferedStream,
        sink: &mut BufferedStream,
    ) -> Result<(), PumpError> {
        if self.coding.decodes {
            return self.decode(source);
        }
        // A chunk that has begun is as long as announced.
        if self.begun {
            return Ok(());
        }
        loop {
            self.mend(source, sink)?;
            self.scan(source)?;
            // The sink can learn with the last bytes that they are the last.
            if self.source_is_http2
                && matches!(self.rest, Rest::Stream | Rest::Trailers)
                && source.transport.is_drained()
            {
                return self.end(source);
            }
            let next = source.input().get(self.ready);
            let is_flawed = matches!(&self.rest, Rest::Chunks(chunks) if chunks.flaw(next).is_some());
            // What is to be mended waits until all before it has gone.
            if self.ready > 0 || !is_flawed {
                return Ok(());
            }
        }
    }

    /// Mends what is wrong with the coding at the front of the input.
    fn mend(&mut self, source: &mut BufferedStream, sink: &mut BufferedStream) -> Result<(), PumpError> {
        while let Rest::Chunks(chunks) = &mut self.rest
            && self.ready == 0
            && let Some(flaw) = chunks.flaw(source.input().first())
        {
            chunks.mend(flaw)?;
            match flaw {
                Flaw::Space => source.consume(1),
                Flaw::NoReturn => sink.output.bytes().push(b'\r'),
            }
        }
        Ok(())
    }

    /// Takes chunks apart up to the next bytes of the body.
    pub(super) fn decode(&mut self, source: &mut BufferedStream) -> Result<(), PumpError> {
        while let Rest::Chunks(chunks) = &mut self.rest
            && self.ready == 0
            && let Some(next) = source.input().first()
        {
            let in_trailers = chunks.is_in_trailers();
            if let Some(flaw) = chunks.flaw(Some(next)) {
                chunks.mend(flaw)?;
                match flaw {
                    Flaw::Space => source.consume(1),
                    Flaw::NoReturn if in_trailers => self.trailers.extend(b"\r"),
                    Flaw::NoReturn => {}
                }
                continue;
            }
            let part = chunks.step(source.input())?;
            if chunks.announced() > self.most {
                return Err(PumpError::TooLarge(self.most));
            }
            match part {
                Part::Data(length) => {
                    self.ready = length;
                    if let Some(copy) = &mut self.copy {
                        copy.push(&source.input()[..length]);
                    }
                    if chunks.data_left() == 0 && source.input()[length..].starts_with(END) {
                        // The sink can learn with the last bytes that they are the last.
                        (self.closing, self.rest) = (END.len(), Rest::Nothing);
                    }
                }
                Part::Coding(length) | Part::End(length) => {
                    if in_trailers {
                        self.trailers.extend(&source.input()[..length]);
                    }
                    source.consume(length);
                    if matches!(part, Part::End(_)) {
                        self.trailers.end();
                        self.rest = Rest::Nothing;
                    }
                }
            }
        }
        Ok(())
    }

    /// Finds what of the input belongs to the body.
    pub(super) fn scan(&mut self, source: &BufferedStream) -> Result<(), PumpError> {
        let input = &source.input()[self.ready..];
        if input.is_empty() {
            return Ok(());
        }
        match &mut self.rest {
            Rest::Trailers | Rest::Nothing => {}
            Rest::Length(left) => {
                let length = usize::try_from(*left).unwrap_or(usize::MAX).min(input.len());
                self.ready += length;
                *left -= length as u64;
                if let Some(copy) = &mut self.copy {
                    copy.push(&input[..length]);
                }
                if *left == 0 {
                    self.rest = if self.both_are_http2 { Rest::Trailers } else { Rest::Nothing };
                }
            }
            Rest::UntilClose => self.ready += input.len(),
            Rest::Stream => {
                self.until_close += input.len() as u64;
                if self.until_close > self.most {
                    return Err(PumpError::TooLarge(self.most));
                }
                self.ready += input.len();
                if let Some(copy) = &mut self.copy {
                    copy.push(input);
                }
            }
            Rest::Chunks(chunks) => {
                let (length, ended) = chunks.scan(input)?;
                if chunks.announced() > self.most {
                    return Err(PumpError::TooLarge(self.most));
                }
                self.ready += length;
                if ended {
                    self.rest = Rest::Nothing;
                }
            }
        }
        Ok(())
    }

    /// The source has ended.
    pub(super) fn end(&mut self, source: &mut BufferedStream) -> Result<(), PumpError> {
        match self.rest {
            Rest::UntilClose => {}
            Rest::Stream | Rest::Trailers => {
                self.trailers = source.take_trailers().map_err(PumpError::Source)?
            }
            Rest::Length(_) | Rest::Chunks(_) | Rest::Nothing => return Err(PumpError::CutShort),
        }
        self.rest = Rest::Nothing;
        Ok(())
    }
}
