from django.contrib import admin
from django.urls import path

from library.models import Author, Book

admin.site.register(Author)
admin.site.register(Book, list_display=["title", "author"], list_filter=["author"], search_fields=["title"])

urlpatterns = [path("", admin.site.urls)]
