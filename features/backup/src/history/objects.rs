//! Reads values by their position in the objects of a backup, and caches the last objects.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_store::{Value, ValueAt};

use crate::{BackupError, Repository};

/// The objects that were passed so far. The `segment` of a value is the number of its object.
pub(super) struct Objects<'a> {
    repository: &'a Repository,
    on_progress: &'a dyn Fn() -> bool,
    names: Vec<String>,
    /// The most recently added first.
    cache: VecDeque<(u32, Bytes)>,
    cached_bytes: usize,
    max_bytes: usize,
}

/// An object, for the positions of the values in it.
#[derive(Clone)]
pub(super) struct NumberedObject {
    number: u32,
    pub(super) content: Bytes,
}

impl NumberedObject {
    /// The position of a slice of the content.
    pub(super) fn locate(&self, slice: &[u8]) -> Value {
        if slice.is_empty() {
            return Value::empty();
        }
        let is_inside = self.content.as_ptr_range().contains(&slice.as_ptr());
        assert!(is_inside, "decoding does not copy values");
        let offset = slice.as_ptr().addr() - self.content.as_ptr().addr();
        Value::Logged(ValueAt::of(self.number, offset as u32, slice))
    }
}

impl<'a> Objects<'a> {
    pub(super) fn new(
        repository: &'a Repository,
        max_bytes: usize,
        on_progress: &'a dyn Fn() -> bool,
    ) -> Self {
        Self {
            repository,
            on_progress,
            names: Vec::new(),
            cache: VecDeque::new(),
            cached_bytes: 0,
            max_bytes,
        }
    }

    pub(super) fn add(
        &mut self,
        name: String,
        content: Bytes,
    ) -> Result<NumberedObject, BackupError> {
        let number = self.names.len() as u32;
        self.names.push(name);
        self.remember(number, content.clone())?;
        Ok(NumberedObject { number, content })
    }

    /// Returns a copy, which does not keep its object in memory.
    pub(super) fn read(&mut self, value: &Value) -> Result<Bytes, BackupError> {
        let at = match value {
            Value::Inline(bytes) => return Ok(Bytes::copy_from_slice(bytes)),
            Value::Logged(at) => at,
            Value::Unsynced(_) => unreachable!("a backup has no such value"),
        };
        let mut cached = self.cache.iter();
        let position = cached.position(|(number, _)| *number == at.segment);
        if position.is_none() {
            let content = self.repository.get(&self.names[at.segment as usize])?;
            self.remember(at.segment, content)?;
        }
        let ((_, content), start) = (&self.cache[position.unwrap_or(0)], at.offset as usize);
        let bytes = content.get(start..start + at.len as usize);
        let bytes = bytes.filter(|bytes| Value::verifies(at, bytes));
        let changed = || BackupError::corrupt(&self.names[at.segment as usize], "it has changed");
        bytes.map(Bytes::copy_from_slice).ok_or_else(changed)
    }

    fn remember(&mut self, number: u32, content: Bytes) -> Result<(), BackupError> {
        self.cached_bytes += content.len();
        while self.cached_bytes > self.max_bytes
            && let Some((_, oldest)) = self.cache.pop_back()
        {
            self.cached_bytes -= oldest.len();
        }
        self.cache.push_front((number, content));
        let is_needed = (self.on_progress)();
        is_needed.then_some(()).ok_or(BackupError::Abandoned)
    }
}
