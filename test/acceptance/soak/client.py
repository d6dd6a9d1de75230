"""Soak clients for psycopg or psycopg2, one thread each. The argument describes them in JSON.
They print errors and notifications, and stop at the end of standard input."""

import json
import random
import select
import sys
import threading
import time

share = json.loads(sys.argv[1])
if share["driver"] == "psycopg":
    import psycopg as driver
else:
    import psycopg2 as driver
stopped = threading.Event()
printing = threading.Lock()
logins = {}  # when each client began its last login


def tell(client, op, err=None, id=0):
    event = {"client": client, "op": op, "id": id}
    if err is not None:
        state = getattr(err, "sqlstate", None) or getattr(err, "pgcode", None) or ""
        event |= {"state": state, "text": f"{err}".split("\n")[0] or type(err).__name__, "login": logins[client]}
    with printing:
        print(json.dumps(event), flush=True)


def connect(client):
    logins[client] = time.time_ns() // 1_000_000
    with open(share["passwords"] + "/" + share["role"]) as f:
        password = f.read()
    conn = driver.connect(host="127.0.0.1", port=share["port"], dbname="app", user=share["role"], password=password)
    conn.autocommit = True
    return conn


def read(conn, n):
    cursor = conn.cursor()
    cursor.execute("SELECT * FROM items WHERE id = %s", (n,))
    if cursor.fetchone()[1] != f"item {n}":
        raise ValueError("another item")


def write(conn, n):
    conn.cursor().execute("INSERT INTO log (who, n) VALUES (%s, %s)", (share["role"], n))


def transaction(conn, n):
    cursor = conn.cursor()
    cursor.execute("BEGIN")
    try:
        cursor.execute("SELECT hits FROM items WHERE id = %s FOR UPDATE", (n,))
        cursor.execute("UPDATE items SET hits = hits + 1 WHERE id = %s", (n,))
        cursor.execute("COMMIT")
    except driver.Error:
        if not conn.closed:
            cursor.execute("ROLLBACK")
        raise


def work(number):
    name, conn = f"{share['role']}-{number}", None
    while not stopped.wait(share["pace"] * (0.5 + random.random())):
        op = "connect"
        try:
            if conn is None:
                conn = connect(name)
            f = random.choice((read, read, write, transaction))
            op = f.__name__
            f(conn, random.randint(1, 1000))
            if random.random() < 0.05:
                conn.close()
                conn = None
        except (driver.Error, ValueError) as err:
            tell(name, op, err)
            if conn is not None and conn.closed:
                conn = None


def listen(number):
    """Listens until the run ends. It polls the socket, which works with both drivers."""
    name = f"{share['role']}-{number}"
    try:
        conn = connect(name)
        conn.cursor().execute("LISTEN soak")
        tell(name, "listening")
        if share["driver"] == "psycopg":
            conn.add_notify_handler(lambda n: tell(name, "notified", id=int(n.payload)))
        while not stopped.is_set():
            if not select.select([conn.fileno()], [], [], 1)[0]:
                continue
            if share["driver"] == "psycopg":
                conn.execute("SELECT 1")
                continue
            conn.poll()
            while conn.notifies:
                tell(name, "notified", id=int(conn.notifies.pop(0).payload))
    except driver.Error as err:
        tell(name, "listen", err)


threads = [threading.Thread(target=listen if n < share["listeners"] else work, args=(n,)) for n in range(share["clients"])]
for t in threads:
    t.start()
sys.stdin.read()
stopped.set()
for t in threads:
    t.join()
