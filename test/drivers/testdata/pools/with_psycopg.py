"""Runs the requests of pools_test.go with psycopg and its pool."""

import contextlib
import sys
import threading

import psycopg
import psycopg_pool

# SNIPPET


def request(number, style):
    step, outcome = "acquire", "done"
    try:
        with pool.connection(timeout=5) as conn:
            step, conn.autocommit = "set", True
            if "set" in style:
                conn.execute(f"SET app.request = {number}")
            step = "write"
            with conn.transaction() if "transaction" in style else contextlib.nullcontext():
                conn.execute("INSERT INTO requests (id) VALUES (%s)", [number])
    except psycopg.Error as e:
        outcome = f"{step} {e.sqlstate or '-'} {e!r}"
    sys.stdout.write(f"{number} {outcome}\n")
    sys.stdout.flush()


for line in sys.stdin:
    word, style = line.split()
    threading.Thread(target=request, args=(int(word), style)).start()
