"""A Celery application: tasks.py URL worker, or tasks.py URL client. Results travel over AMQP too."""

import sys
import time

from celery import Celery, chain, group, signals
from celery.exceptions import Reject

PATIENCE = 30
WORKER = "worker@test"

url, role = sys.argv[1:]
app = Celery("tasks", broker=url, backend="rpc://")
app.conf.broker_transport_options = {"confirm_publish": True}
app.conf.task_queue_max_priority = 5


@app.task
def add(a, b):
    return a + b


@app.task
def divide(a, b):
    return a / b


@app.task
def now():
    return time.time()


@app.task(bind=True, max_retries=2)
def stubborn(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0.1)
    return self.request.retries


@app.task(bind=True, acks_late=True)
def second_delivery(self):
    if not self.request.delivery_info["redelivered"]:
        raise Reject("once more", requeue=True)
    return "redelivered"


@signals.worker_ready.connect
def announce(**_):
    print("ready", file=sys.__stdout__, flush=True)


def expect(got, want):
    assert got == want, f"got {got!r}, want {want!r}"


def results():
    sums = [add.apply_async((i, i), priority=i % 5) for i in range(50)]
    expect([s.get(PATIENCE) for s in sums], [2 * i for i in range(50)])
    expect(group(add.s(i, 1) for i in range(5))().get(PATIENCE), [1, 2, 3, 4, 5])
    expect(chain(add.s(1, 2), add.s(3))().get(PATIENCE), 6)
    expect(type(divide.delay(1, 0).get(PATIENCE, propagate=False)), ZeroDivisionError)
    expect(stubborn.delay().get(PATIENCE), 2)
    expect(second_delivery.delay().get(PATIENCE), "redelivered")
    sent = time.time()
    assert now.apply_async(countdown=1).get(PATIENCE) >= sent + 1


def control():
    one = {"destination": [WORKER], "timeout": PATIENCE}
    expect(app.control.ping(**one), [{WORKER: {"ok": "pong"}}])
    assert add.name in app.control.inspect(**one).registered()[WORKER]

    waiting = add.apply_async((2, 3), queue="later")
    app.control.add_consumer("later", reply=True, **one)
    expect(waiting.get(PATIENCE), 5)
    app.control.cancel_consumer("later", reply=True, **one)

    revoked = add.apply_async((1, 1), queue="later")
    app.control.revoke(revoked.id, reply=True, **one)
    app.control.add_consumer("later", reply=True, **one)
    revoked.get(PATIENCE, propagate=False)
    expect(revoked.state, "REVOKED")


def events():
    """A monitor asks the worker for a heartbeat, sends a task, and sees it succeed."""
    seen = []
    with app.connection() as connection:
        receiver = app.events.Receiver(connection, handlers={"*": lambda event: seen.append(event["type"])})
        with receiver.consumer_context(wakeup=True) as (consuming, _, _):
            expect(add.delay(1, 1).get(PATIENCE), 2)
            while not {"worker-heartbeat", "task-succeeded"} <= set(seen):
                consuming.drain_events(timeout=PATIENCE)


if role == "worker":
    # Threads in place of processes, which would outlive a worker that is killed.
    app.worker_main(["worker", "--pool=threads", "--concurrency=2", "--task-events", "--hostname", WORKER])
else:
    results()
    control()
    events()
    print("done")
