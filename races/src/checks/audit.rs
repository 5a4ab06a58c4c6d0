//! Requests pass lines to the thread that writes the audit log.

use std::sync::Arc;

use crate::model::spawn;
use crate::queue::Queue;

pub(super) fn writer_receives_each_line() {
    let queue = Arc::new(Queue::default());
    for line in [b"a\n", b"b\n"] {
        let queue = queue.clone();
        spawn(move || queue.push(line));
    }
    let mut file = Vec::new();
    queue.drain(|bytes| {
        file.extend_from_slice(bytes);
        // Closing wakes the writer, so doing it earlier would hide a lost wake-up.
        if file.len() == 4 {
            queue.close();
        }
        Ok(())
    });
    assert!(file == b"a\nb\n" || file == b"b\na\n");
}
