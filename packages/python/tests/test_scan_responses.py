"""What a paused fork sends for the response of an application."""

from rowlock._scan import asgi


def test_a_streamed_body_is_sent_whole_with_its_coding():
    chunks = [b"a" * 5000, b"b"]

    async def application(receive, send):
        headers = [(b"Content-Encoding", b"gzip")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        for chunk in chunks:
            await send({"type": "http.response.body", "body": chunk, "more_body": True})
        await send({"type": "http.response.body"})

    head, body = asgi._replay(application, b"").encode().split(b"\r\n\r\n")
    assert b"Content-Encoding: gzip" in head
    assert body == b"".join(chunks)
