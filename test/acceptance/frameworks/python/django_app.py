"""Test application for Django. It prints its query results."""

import os
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import django
from django.conf import settings

settings.configure(
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "shop"],
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    DATABASES={"default": {
        "ENGINE": "django.db.backends.postgresql", "CONN_MAX_AGE": None,
        "HOST": os.environ["PGHOST"], "PORT": os.environ["PGPORT"], "NAME": os.environ["PGDATABASE"],
        "USER": os.environ["PGUSER"], "PASSWORD": os.environ["PGPASSWORD"],
    }},
)
django.setup()

from django.contrib.auth.models import Permission, User  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db import IntegrityError, connection, transaction  # noqa: E402
from django.db.models import Count, F, Sum  # noqa: E402
from shop.models import Author, Book  # noqa: E402

THREADS = 4


def say(what, answer):
    print(f"{what}: {answer!r}")


def work(n, started):
    """Simulates a web server thread with its own connection."""
    for i in range(25):
        with transaction.atomic():
            Book.objects.filter(id=10 + n).update(stock=F("stock") + 1)
            Book.objects.filter(id=10).update(stock=F("stock") + 1)
        assert Book.objects.get(id=10 + n).title == f"book {9 + n}"
        if i == 0:
            started.wait()
    connection.close()


def main():
    call_command("migrate", "shop", "0001", verbosity=1, no_color=True)
    call_command("migrate", "auth", verbosity=0)
    say("tables", connection.introspection.table_names())
    say("permissions", Permission.objects.count())
    say("user", User.objects.create_user("ann", "ann@example.com", "secret").check_password("secret"))

    ann = Author.objects.create(name="Ann")
    Book.objects.bulk_create([Book(title=f"book {i}", author=ann, stock=i, extra={"i": i}) for i in range(500)], batch_size=100)
    say("sums", list(Author.objects.annotate(n=Count("book"), stock=Sum("book__stock")).values("name", "n", "stock")))
    say("joined", Book.objects.select_related("author").get(extra__i=7).author.name)
    with transaction.atomic():
        book = Book.objects.select_for_update().get(id=1)
        book.stock = 7
        book.save()
        try:
            with transaction.atomic():
                Book.objects.create(title="book 2", author=ann)
        except IntegrityError as err:
            say("duplicate in a savepoint", (err.__cause__.pgcode, str(err)))
        transaction.on_commit(lambda: say("committed", Book.objects.get(id=1).stock))
    say("got or created", [Author.objects.get_or_create(name=name)[1] for name in ("Ann", "Bob")])
    # Run other statements between the fetches from a server-side WITH HOLD cursor.
    seen = 0
    for book in Book.objects.order_by("id").iterator(chunk_size=50):
        if seen % 100 == 0:
            Book.objects.filter(id=book.id).update(stock=F("stock") + 1)
        seen += 1
    say("iterated", seen)

    # Alter the table while all threads are running queries.
    started = Barrier(THREADS + 1)
    with ThreadPoolExecutor(THREADS) as threads:
        working = [threads.submit(work, n + 1, started) for n in range(THREADS)]
        started.wait()
        call_command("migrate", "shop", verbosity=1, no_color=True)
        for w in working:
            w.result()
    say("after all", list(Book.objects.filter(id__range=(10, 14)).order_by("id").values_list()))
    with connection.cursor() as cursor:
        cursor.execute("SELECT * FROM shop_book WHERE id = %s", [10])
        say("columns", ([c.name for c in cursor.description], cursor.fetchall()))
    call_command("migrate", "shop", "zero", verbosity=1, no_color=True)
    connection.close()


main()
