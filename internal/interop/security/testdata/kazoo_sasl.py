"""What kazoo must find as bob, by SASL, on the servers of argv[1]."""
import sys

from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.security import make_acl

HOSTS = sys.argv[1]


def client(user, password):
    options = {"mechanism": "DIGEST-MD5", "username": user, "password": password}
    return KazooClient(hosts=HOSTS, timeout=6.0, sasl_options=options)


def main():
    bob = client("bob", "bobsecret")
    bob.start(timeout=20)
    mine = [make_acl("sasl", "bob", all=True)]
    bob.create("/kazoo", b"x", acl=mine)
    assert bob.get("/kazoo")[0] == b"x"
    assert bob.get_acls("/kazoo")[0] == mine
    root = client("root", "rootsecret")
    root.start(timeout=20)
    root.sync("/kazoo")
    assert root.get("/kazoo")[0] == b"x"
    root.create("/roots", b"", acl=[make_acl("sasl", "root", all=True)])
    bob.sync("/roots")
    try:
        bob.get("/roots")
        raise AssertionError("bob reads what is root's")
    except NoAuthError:
        pass
    for zk in (bob, root):
        zk.stop()
        zk.close()
    print("done")


main()
