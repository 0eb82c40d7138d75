# A lock of kazoo that contends with others' on one path, a command a line.
import sys
from kazoo.client import KazooClient

client = KazooClient(hosts=sys.argv[1])
client.start()
lock = client.Lock(sys.argv[2], "kazoo", extra_lock_patterns=["lock-"])
for line in sys.stdin:
    if line == "acquire\n":
        lock.acquire(timeout=20)
        print("acquired", flush=True)
    elif line == "try\n":
        print("acquired" if lock.acquire(blocking=False) else "taken", flush=True)
    else:
        lock.release()
        print("released", flush=True)
client.stop()
