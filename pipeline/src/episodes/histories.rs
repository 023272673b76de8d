//! Writes the plans and histories of the episodes to the file of `--write-histories`.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use rowlock_model::redact;

use super::series::Finished;
use crate::Note;

/// Appends the transcript of a series to the file at `path`. If that fails, the result of the series gets a note.
pub(super) fn append(path: &Path, finished: &mut Finished) {
    let series = finished.series;
    let text = redact::mask(&format!(
        "series {} with seed {}: {:?}\n{}",
        series.number,
        series.seed,
        series.extent,
        finished.profile.take_transcript().unwrap_or_default()
    ));
    let file = File::options().create(true).append(true).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    if let Some((error, found)) = written.err().zip(finished.attempt.found_mut()) {
        let text = format!("cannot write {}: {error}", path.display());
        found.notes.push(Note::coverage(text));
    }
}
