"""Runs transactions in the default way of the library that the first argument names. Each reads twice, and the
last one then writes."""

import sys

READ, WRITE, TRANSACTIONS = "SELECT v FROM fixed WHERE v = %s", "UPDATE written SET v = v + 1", 100


def work(cursor, last):
    for _ in range(2):
        cursor.execute(READ, (7,))
        assert cursor.fetchall() == [(7,)]
    if last:
        cursor.execute(WRITE)


def with_driver(driver):
    conn = driver.connect("")
    for i in range(TRANSACTIONS):
        work(conn.cursor(), i == TRANSACTIONS - 1)
        conn.commit()


def with_django():
    import os

    from django.conf import settings
    from django.db import connection, transaction

    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}})
    for i in range(TRANSACTIONS):
        with transaction.atomic(), transaction.atomic():  # the inner block is a savepoint
            work(connection.cursor(), i == TRANSACTIONS - 1)


def with_sqlalchemy():
    from sqlalchemy import create_engine, text
    from sqlalchemy.orm import Session

    engine = create_engine("postgresql://")
    for i in range(TRANSACTIONS):
        with Session(engine) as session:
            for _ in range(2):
                assert session.execute(text(READ % ":v"), {"v": 7}).scalar() == 7
            if i == TRANSACTIONS - 1:
                session.execute(text(WRITE))
                session.commit()


{"django": with_django, "sqlalchemy": with_sqlalchemy}.get(sys.argv[1], lambda: with_driver(__import__(sys.argv[1])))()
