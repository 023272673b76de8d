import os

import procrastinate

connector = procrastinate.PsycopgConnector(
    conninfo=os.environ["DATABASE_URL"], min_size=1, max_size=1
)
app = procrastinate.App(connector=connector)


@app.task(name="handle", pass_context=True)
async def handle(context, number):
    verb = "recovered" if context.worker_name == "rescuer" else "handled"
    os.write(int(os.environ["ROWLOCK_EVENT_FD"]), f"job {number} {verb}\n".encode())
