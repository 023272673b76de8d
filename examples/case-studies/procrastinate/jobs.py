import os

import procrastinate

connector = procrastinate.PsycopgConnector(conninfo=os.environ["DATABASE_URL"])
app = procrastinate.App(connector=connector)


@app.task(name="handle")
async def handle(number):
    os.write(int(os.environ["ROWLOCK_EVENT_FD"]), f"job {number} handled\n".encode())
