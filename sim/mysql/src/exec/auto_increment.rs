//! The automatic numbers of one `INSERT`.
//!
//! A statement reserves numbers of its table: as many as it has rows, or, where that is not known beforehand,
//! 1, 2, 4 and so on. What is left over is lost. A row that is not inserted (`IGNORE`, `ON DUPLICATE KEY
//! UPDATE`) leaves its number to the next row of the statement.

/// What a statement has reserved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AutoIncReservation {
    /// How many rows it has; 0 if that is not known.
    pub rows: i64,
    /// Whether the row before was inserted.
    pub last_was_inserted: bool,
    next: i64,
    end: i64,
    reservations: u32,
    /// The number of the row before, if it was given one.
    last: Option<i64>,
}

impl AutoIncReservation {
    /// The number of a row that was not inserted is free again.
    pub(crate) fn reclaim_unused(&mut self) {
        if let Some(last) = self.last.take()
            && !self.last_was_inserted
        {
            self.next = last;
        }
    }

    /// How many have to be reserved before one can be drawn.
    pub(crate) fn count_to_reserve(&self) -> Option<i64> {
        // `AUTO_INC_DEFAULT_NB_MAX_BITS` of the servers.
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

    /// A row brings its own number.
    pub(crate) fn skip_past(&mut self, number: i64) {
        if self.end > 0 && number >= self.next {
            self.next = number + 1;
        }
    }
}
