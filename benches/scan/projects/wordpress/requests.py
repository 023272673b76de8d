"""Publishes, edits and removes a post with WordPress's REST API."""

from base64 import b64encode

from traffic import Client

send = Client({"Authorization": "Basic " + b64encode(b"admin:benchmark").decode()}).send
api = "/wp-json/wp/v2"

# The first use of a password is noted in the database.
send("GET", f"{api}/users/me", 200)
tag = send("POST", f"{api}/tags", 201, {"name": "Releases"})
post = send("POST", f"{api}/posts", 201, {"title": "News", "content": "Text", "status": "publish"})
send("PUT", f"{api}/posts/{post['id']}", 200, {"tags": [tag["id"]]})
send("POST", f"{api}/comments", 201, {"post": post["id"], "content": "Thanks"})
send("PUT", f"{api}/settings", 200, {"description": "About the shop"})
send("DELETE", f"{api}/posts/{post['id']}", 200)
