"""Celery on quorum queues: quorum_tasks.py URL DIR worker, send or check. A finished task leaves a file in DIR."""

import sys
import time
from pathlib import Path

from celery import Celery, signals

PATIENCE = 90
WORKER = "worker@test"
COUNTDOWNS = range(3, 15)

url, folder, role = sys.argv[1:]
app = Celery("quorum_tasks", broker=url)
app.conf.broker_transport_options = {"confirm_publish": True}
app.conf.task_default_queue_type = "quorum"
app.conf.task_default_exchange_type = "topic"  # with a direct one, Celery holds delayed tasks in the worker
app.conf.task_acks_late = True


@app.task(bind=True)
def finish(self, name, due, retries):
    if time.time() < due:
        Path(folder, "early").touch()
    if self.request.retries < retries:
        raise self.retry(countdown=1)
    Path(folder, name).touch()


@signals.worker_ready.connect
def announce(**_):
    print("ready", file=sys.__stdout__, flush=True)


def send(name, countdown, retries):
    finish.apply_async((name, time.time() + countdown, retries), countdown=countdown)


def await_tasks(*names):
    deadline = time.monotonic() + PATIENCE
    while missing := [name for name in names if not Path(folder, name).exists()]:
        assert time.monotonic() < deadline, f"{missing} have not run"
        time.sleep(0.1)
    assert not Path(folder, "early").exists(), "a task has run before its time"


if role == "worker":
    app.worker_main(["worker", "--pool=threads", "--concurrency=2", "--hostname", WORKER])
elif role == "send":
    send("before", 1, retries=1)
    await_tasks("before")
    send("tomorrow", 2**16, retries=0)
    for seconds in COUNTDOWNS:
        send(str(seconds), seconds, retries=0)
    print("done")
else:
    send("after", 1, retries=2)
    await_tasks("after", *map(str, COUNTDOWNS))
    assert app.control.ping(destination=[WORKER], timeout=PATIENCE), "the worker has lost its exclusive queue"
    with app.connection() as connection:
        assert connection.channel().queue_declare("celery_delayed_16", passive=True).message_count == 1
    print("done")
