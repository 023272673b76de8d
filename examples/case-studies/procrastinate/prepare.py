"""Applies the library's schema, and defers a job."""

from jobs import app, handle

with app.open():
    app.schema_manager.apply_schema()
    handle.defer(number=1)
