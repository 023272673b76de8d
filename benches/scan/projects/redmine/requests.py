"""Creates a project with an issue, and works on it, with Redmine's REST API."""

from traffic import Client

send = Client({"X-Redmine-API-Key": "0123456789" * 4}).send

project = {"name": "Shop", "identifier": "shop"}
project = send("POST", "/projects.json", 201, {"project": project})["project"]
issue = {"project_id": project["id"], "subject": "The cart is empty"}
issue = send("POST", "/issues.json", 201, {"issue": issue})["issue"]
change = {"done_ratio": 50, "notes": "Found the cause"}
send("PUT", f"/issues/{issue['id']}.json", 204, {"issue": change})
entry = {"issue_id": issue["id"], "hours": 2, "activity_id": 9}
send("POST", "/time_entries.json", 201, {"time_entry": entry})
send("GET", f"/issues/{issue['id']}.json", 200)
