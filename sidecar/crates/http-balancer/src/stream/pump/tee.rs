//! Feeds one body to two taps.

use super::BodyTap;

pub(crate) struct TeeTap([Box<dyn BodyTap>; 2]);

impl TeeTap {
    pub(crate) fn join(first: Option<Box<dyn BodyTap>>, second: Box<dyn BodyTap>) -> Box<dyn BodyTap> {
        match first {
            Some(first) => Box::new(Self([first, second])),
            None => second,
        }
    }
}

impl BodyTap for TeeTap {
    fn is_active(&self) -> bool {
        self.0.iter().any(|tap| tap.is_active())
    }

    fn push(&mut self, bytes: &[u8]) {
        self.0.iter_mut().filter(|tap| tap.is_active()).for_each(|tap| tap.push(bytes));
    }

    fn on_backpressure(&mut self) {
        self.0.iter_mut().for_each(|tap| tap.on_backpressure());
    }

    fn finish(self: Box<Self>) {
        self.0.into_iter().for_each(BodyTap::finish);
    }
}
