//! Recycles the allocations of undone objects, since a search creates and undoes a few objects at
//! every step.

use std::rc::Rc;

/// The maximum length of the free list. Further objects are deallocated.
const MAX_LEN: usize = 64;

/// Unreferenced objects whose allocations can be reused.
#[derive(Debug)]
pub(super) struct FreeList<O>(Vec<Rc<O>>);

impl<O> Default for FreeList<O> {
    fn default() -> Self {
        FreeList(Vec::new())
    }
}

/// A clone is empty, because shared allocations cannot be overwritten.
impl<O> Clone for FreeList<O> {
    fn clone(&self) -> Self {
        FreeList::default()
    }
}

impl<O: Clone> FreeList<O> {
    /// Keeps the allocation of a discarded object if it is not shared and the list has room.
    #[inline]
    pub(super) fn recycle(&mut self, object: Option<Rc<O>>) {
        if let Some(object) = object
            && Rc::strong_count(&object) == 1
            && self.0.len() < MAX_LEN
        {
            self.0.push(object);
        }
    }

    /// Equivalent to `Rc::new(make())`, but reuses an allocation if possible.
    #[inline]
    pub(super) fn allocate(&mut self, make: impl FnOnce() -> O) -> Rc<O> {
        let Some(mut spare) = self.0.pop() else {
            return Rc::new(make());
        };
        *Rc::get_mut(&mut spare).expect("objects on the free list are not shared") = make();
        spare
    }

    /// Replaces an object with an unshared copy.
    #[cold]
    pub(super) fn unshare(&mut self, object: &mut Rc<O>) {
        *object = self.allocate(|| O::clone(object));
    }
}
