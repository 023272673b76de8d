//! The memory of objects that were undone, for the next ones: a search makes and undoes a few at each step.

use std::rc::Rc;

/// More than so many are given back to the allocator.
const MAX_LEN: usize = 64;

/// Objects that nobody has any more, to be written over.
#[derive(Debug)]
pub(super) struct FreeList<O>(Vec<Rc<O>>);

impl<O> Default for FreeList<O> {
    fn default() -> Self {
        FreeList(Vec::new())
    }
}

/// A copy has none: what is shared cannot be written over.
impl<O> Clone for FreeList<O> {
    fn clone(&self) -> Self {
        FreeList::default()
    }
}

impl<O: Clone> FreeList<O> {
    /// Takes an object that is not needed any more.
    #[inline]
    pub(super) fn recycle(&mut self, object: Option<Rc<O>>) {
        if let Some(object) = object
            && Rc::strong_count(&object) == 1
            && self.0.len() < MAX_LEN
        {
            self.0.push(object);
        }
    }

    /// As `Rc::new(make())`.
    #[inline]
    pub(super) fn allocate(&mut self, make: impl FnOnce() -> O) -> Rc<O> {
        let Some(mut spare) = self.0.pop() else {
            return Rc::new(make());
        };
        *Rc::get_mut(&mut spare).expect("nobody has what is spare") = make();
        spare
    }

    /// Replaces an object by a copy that nobody else has.
    #[cold]
    pub(super) fn unshare(&mut self, object: &mut Rc<O>) {
        *object = self.allocate(|| O::clone(object));
    }
}
