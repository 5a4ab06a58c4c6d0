//! The fields of a header block, in one buffer.

/// Header fields in the order in which they were received.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fields {
    text: Vec<u8>,
    /// Where each field's name and value end.
    ends: Vec<(u32, u32)>,
}

/// Overhead that HTTP/2 adds to the size of each field. Source: RFC 9113 §10.5.1.
pub(crate) const FIELD_BYTES: usize = 32;

impl Fields {
    /// Their size by HTTP/2's definition.
    pub(crate) fn bytes(&self) -> usize {
        self.text.len() + self.ends.len() * FIELD_BYTES
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn get(&self, at: usize) -> (&[u8], &[u8]) {
        let begin = at.checked_sub(1).map_or(0, |before| self.ends[before].1);
        let (name, value) = self.ends[at];
        let text = |from: u32, to: u32| &self.text[from as usize..to as usize];
        (text(begin, name), text(name, value))
    }

    /// The value of the first field with this name.
    pub(crate) fn find(&self, name: &[u8]) -> Option<&[u8]> {
        let mut begin = 0;
        for &(middle, end) in &self.ends {
            let from = middle as usize;
            let to = end as usize;
            // Comparing the lengths first is cheaper than slicing every name.
            if from - begin == name.len() && self.text[begin..from] == *name {
                return Some(&self.text[from..to]);
            }
            begin = to;
        }
        None
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        (0..self.len()).map(|at| self.get(at))
    }

    /// Adds a field. `write` appends name and value, and returns where the name ends.
    pub(crate) fn add<E>(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>) -> Result<usize, E>,
    ) -> Result<(), E> {
        let name = write(&mut self.text)?;
        let end = |at| u32::try_from(at).expect("a block is much shorter");
        self.ends.push((end(name), end(self.text.len())));
        Ok(())
    }

    pub(crate) fn drop_last(&mut self) {
        self.ends.pop();
        let end = self.ends.last().map_or(0, |(_, value)| *value);
        self.text.truncate(end as usize);
    }
}
