"""Sends the given number of requests to the admin, without a web server. Every tenth request saves a book."""
import sys

import django
from django.apps import apps
from django.test import Client

django.setup()
client = Client(HTTP_HOST="127.0.0.1")
client.force_login(apps.get_model("auth.User").objects.get(username="admin"))
books = apps.get_model("library.Book").objects
for n in range(books.count(), 50):
    books.create(title=f"Book {n}", author_id=1 + n % 5)
for n in range(int(sys.argv[1])):
    book = f"/library/book/{1 + n // 3 % 50}/"
    if n % 10 == 9:
        response, want = client.post(book + "change/", {"title": f"Note {n}", "author": 1 + n % 5}), 302
    else:
        pages = ["/", "/library/book/", book + "change/", "/library/book/?q=note", "/library/author/", book + "history/", "/auth/user/"]
        response, want = client.get(pages[n % len(pages)]), 200
    if response.status_code != want:
        sys.exit(f"request {n} returned {response.status_code}, want {want}")
