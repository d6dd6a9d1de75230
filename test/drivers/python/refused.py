"""Runs the commands of TestRefused with psycopg. The argument chooses how transactions begin."""

import contextlib
import sys

import psycopg


def transaction(conn, style, sql):
    conn.autocommit = style == "block"
    if style == "block":
        with conn.transaction():
            conn.execute(sql)
        return
    try:
        with conn.pipeline() if style == "pipeline" else contextlib.nullcontext():
            conn.execute(sql)
        conn.commit()
    except psycopg.Error:
        conn.rollback()
        raise


def main():
    conn = psycopg.connect()
    for line in sys.stdin:
        verb, sql = line.split(" ", 1)
        try:
            if verb == "transaction":
                transaction(conn, sys.argv[1], sql)
            else:
                conn.autocommit = True
                conn.execute(sql)
            print("00000", flush=True)
        except psycopg.Error as e:
            print(e.sqlstate, repr(e), flush=True)


main()
