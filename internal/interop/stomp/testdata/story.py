"""Uses a STOMP server through stomp.py, in each version, and checks what comes back. Usage: story.py HOST PORT"""

import queue
import sys

import stomp

PATIENCE = 60
SERVER = [(sys.argv[1], int(sys.argv[2]))]
VERSIONS = {"1.0": stomp.Connection10, "1.1": stomp.Connection11, "1.2": stomp.Connection12}


class Client(stomp.ConnectionListener):
    def __init__(self, version, **options):
        self.version = version
        self.messages, self.receipts, self.errors, self.beats = (queue.Queue() for _ in range(4))
        if version != "1.0":
            options["vhost"] = "/"  # RabbitMQ refuses the default of 1.2, which is the server's address
        self.conn = VERSIONS[version](SERVER, auto_decode=False, **options)
        self.conn.set_listener("story", self)
        self.conn.connect("guest", "guest", wait=True)

    def on_message(self, frame):
        self.messages.put(frame)

    def on_receipt(self, frame):
        self.receipts.put(frame.headers["receipt-id"])

    def on_error(self, frame):
        self.errors.put(frame.headers["message"])

    def on_heartbeat(self):
        self.beats.put(True)

    def call(self, method, *args, **headers):
        """Sends a frame, and waits for its receipt."""
        getattr(self.conn, method)(*args, receipt=method, **headers)
        assert self.receipts.get(timeout=PATIENCE) == method

    def take(self, body, **headers):
        frame = self.messages.get(timeout=PATIENCE)
        assert frame.body == body, (frame.body, body)
        for name, value in headers.items():
            assert frame.headers.get(name) == value, (name, frame.headers)
        return frame

    def settle(self, method, frame, **options):
        if self.version == "1.2":
            ids = [frame.headers["ack"]]
        elif self.version == "1.1":
            ids = [frame.headers["message-id"], frame.headers["subscription"]]
        else:
            ids = [frame.headers["message-id"]]
        self.call(method, *ids, **options)

    def leave(self):
        self.call("disconnect")
        assert self.messages.empty() and self.errors.empty()


def bodies_and_headers(version, name):
    c = Client(version)
    body = bytes(range(256)) * 1000
    headers = {"color": "grün", "priority": "3", "persistent": "true"}
    if version != "1.0":
        headers["text"] = "two:\nlines\\"
    c.call("send", "/queue/" + name, body, content_type="image/gif", headers=headers)
    c.call("subscribe", "/queue/" + name, "1")
    c.take(body, destination="/queue/" + name, **{"content-type": "image/gif"}, **headers)
    c.leave()


def cumulative_ack(version, name):
    c = Client(version)
    for body in "abc":
        c.call("send", "/queue/" + name, body)
    c.call("subscribe", "/queue/" + name, "1", "client")
    c.settle("ack", [c.take(body) for body in (b"a", b"b", b"c")][1])
    c.leave()
    c = Client(version)
    c.call("subscribe", "/queue/" + name, "1")
    c.take(b"c", redelivered="true")
    c.leave()


def prefetch_and_nack(version, name):
    c = Client(version)
    for body in "ab":
        c.call("send", "/queue/" + name, body)
    c.call("subscribe", "/queue/" + name, "1", "client-individual", headers={"prefetch-count": "1"})
    first = c.take(b"a", redelivered="false")
    if version != "1.0":
        c.settle("nack", first)
        first = c.take(b"a", redelivered="true")
    c.settle("ack", first)
    c.settle("ack", c.take(b"b"))
    c.leave()


def dead_letters(version, name):
    c = Client(version)
    c.call("subscribe", "/queue/" + name + ".dead", "1")
    arguments = {"x-message-ttl": "1", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": name + ".dead"}
    c.call("send", "/queue/" + name, "late", headers=arguments)
    c.take(b"late", **{"x-first-death-reason": "expired", "x-first-death-queue": name})
    c.leave()


def transactions(version, name):
    c = Client(version)
    c.call("subscribe", "/queue/" + name, "1")
    kept, dropped = c.conn.begin(), c.conn.begin()
    c.conn.send("/queue/" + name, "dropped", transaction=dropped)
    c.conn.send("/queue/" + name, "kept", transaction=kept)
    c.call("send", "/queue/" + name, "first")
    c.call("abort", dropped)
    c.call("commit", kept)
    c.take(b"first")
    c.take(b"kept")
    c.leave()


def topics(version, name):
    away, present = Client(version), Client(version)
    durable = {"durable": "true", "auto-delete": "false"}
    away.call("subscribe", "/topic/" + name + ".#", "mine", headers=durable)
    away.leave()
    present.call("subscribe", "/topic/" + name + ".*", "1")
    present.call("send", "/topic/" + name + ".a.b", "deep")
    present.call("send", "/exchange/amq.topic/" + name + ".a", "flat")
    present.take(b"flat", destination="/topic/" + name + ".a")
    present.leave()
    back = Client(version)
    back.call("subscribe", "/topic/" + name + ".#", "mine", headers=durable)
    back.take(b"deep")
    back.take(b"flat")
    back.leave()


def request_and_reply(version, name):
    caller, service = Client(version), Client(version)
    service.call("subscribe", "/queue/" + name, "1")
    caller.call("send", "/queue/" + name, "ping", headers={"reply-to": "/temp-queue/r", "correlation-id": "7"})
    request = service.take(b"ping")
    service.call("send", request.headers["reply-to"], "pong", headers={"correlation-id": request.headers["correlation-id"]})
    caller.take(b"pong", subscription="/temp-queue/r", **{"correlation-id": "7"})
    caller.leave()
    service.leave()


def errors(version, name):
    c = Client(version)
    c.conn.send("/nowhere/" + name, "x")
    assert c.errors.get(timeout=PATIENCE) == "Unknown destination"
    c.leave()


def heartbeats():
    c = Client("1.2", heartbeats=(60000, 1000), heart_beat_receive_scale=60.0)
    for _ in range(3):
        c.beats.get(timeout=PATIENCE)
    c.leave()


for story in (bodies_and_headers, cumulative_ack, prefetch_and_nack, dead_letters, transactions, topics, request_and_reply, errors):
    for version in VERSIONS:
        story(version, story.__name__ + "-" + version.replace(".", ""))
        print("ok", story.__name__, version, flush=True)
heartbeats()
print("done")
