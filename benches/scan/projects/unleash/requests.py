"""Takes a feature flag through its life with Unleash's admin API."""

from traffic import Client

send = Client({"Authorization": "*:*.benchmark"}).send
features = "/api/admin/projects/default/features"
development = f"{features}/checkout/environments/development"
rollout = {"rollout": "50", "stickiness": "default", "groupId": "checkout"}

send("POST", features, 201, {"name": "checkout"})
send("PUT", f"{features}/checkout", 200, {"name": "checkout", "description": "The new checkout"})
strategy = {"name": "flexibleRollout", "parameters": rollout}
created = send("POST", f"{development}/strategies", 200, strategy)
send("POST", f"{development}/on", 200)
send("DELETE", f"{development}/strategies/{created['id']}", 200)
send("POST", "/api/admin/features/checkout/tags", 201, {"type": "simple", "value": "shop"})
send("POST", "/api/admin/context", 201, {"name": "region"})
send("GET", f"{features}/checkout", 200)
send("DELETE", f"{features}/checkout", 202)
