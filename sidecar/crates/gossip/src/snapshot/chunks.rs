//! Reads a snapshot that is produced in chunks.

use std::io::{self, Cursor, Read};

/// Reads the chunks that a function produces on demand. An empty chunk ends the input.
#[derive(derive_ctor::ctor)]
pub struct ChunkReader<F> {
    #[ctor(default)]
    chunk: Cursor<Vec<u8>>,
    next_chunk: F,
}

impl<F: FnMut() -> io::Result<Vec<u8>>> Read for ChunkReader<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.position() == self.chunk.get_ref().len() as u64 {
            self.chunk = Cursor::new((self.next_chunk)()?);
        }
        self.chunk.read(buffer)
    }
}
