//! `AUTO_INCREMENT` allocation for one `INSERT` statement.
//!
//! A statement reserves values from its table: one per row, or batches of 1, 2, 4 and so on if the
//! row count is unknown. Unused values are lost. A row that is not inserted (`IGNORE`,
//! `ON DUPLICATE KEY UPDATE`) passes its value on to the next row of the statement.

/// The `AUTO_INCREMENT` values that a statement has reserved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AutoIncReservation {
    /// The statement's row count, or 0 if it is unknown.
    pub rows: i64,
    /// Whether the previous row was inserted.
    pub last_was_inserted: bool,
    next: i64,
    end: i64,
    reservations: u32,
    /// The value generated for the previous row, if any.
    last: Option<i64>,
}

impl AutoIncReservation {
    /// Returns whether the statement's row count is unknown, as for `INSERT .. SELECT`.
    pub(crate) fn is_bulk(&self) -> bool {
        self.rows == 0
    }

    /// Reclaims the value of the previous row if that row was not inserted.
    pub(crate) fn reclaim_unused(&mut self) {
        if let Some(last) = self.last.take()
            && !self.last_was_inserted
        {
            self.next = last;
        }
    }

    /// Returns how many values to reserve, if the current reservation is exhausted.
    pub(crate) fn count_to_reserve(&self) -> Option<i64> {
        // `AUTO_INC_DEFAULT_NB_MAX_BITS` in the server source.
        const MAX_BITS: u32 = 16;
        let count = match (self.reservations, self.rows) {
            (0, rows @ 1..) => rows,
            (reservations, _) => 1 << reservations.min(MAX_BITS),
        };
        (self.next >= self.end).then_some(count)
    }

    pub(crate) fn reserve(&mut self, first: i64, count: i64) {
        self.next = first;
        self.end = first + count;
        self.reservations += 1;
    }

    pub(crate) fn next_value(&mut self) -> i64 {
        let number = self.next;
        self.next += 1;
        self.last = Some(number);
        number
    }

    /// Skips past a value that a row specifies explicitly.
    pub(crate) fn skip_past(&mut self, number: i64) {
        if self.end > 0 && number >= self.next {
            self.next = number + 1;
        }
    }
}
