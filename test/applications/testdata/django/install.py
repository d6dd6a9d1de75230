import os

import django
from django.apps import apps
from django.core.management import call_command

django.setup()
call_command("migrate", run_syncdb=True)
apps.get_model("auth.User").objects.create_superuser("admin", password=os.environ["ADMIN_PASSWORD"])
for n in range(5):
    apps.get_model("library.Author").objects.create(name=f"Author {n}").book_set.create(title=f"Book {n}")
