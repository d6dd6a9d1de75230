"""Test application for SQLAlchemy and Alembic's operations. It prints its query results."""

import os
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.dialects.postgresql import JSONB, insert
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session, declarative_base, joinedload, relationship

Base = declarative_base()
THREADS = 4


class Author(Base):
    __tablename__ = "authors"
    id = sa.Column(sa.Integer, primary_key=True)
    name = sa.Column(sa.String, unique=True, nullable=False)
    books = relationship("Book", back_populates="author", order_by="Book.id")


class Book(Base):
    __tablename__ = "books"
    id = sa.Column(sa.Integer, primary_key=True)
    title = sa.Column(sa.String, unique=True, nullable=False)
    stock = sa.Column(sa.Integer, nullable=False, server_default="0")
    extra = sa.Column(JSONB)
    author_id = sa.Column(sa.ForeignKey("authors.id"))
    author = relationship(Author, back_populates="books")


def say(what, answer):
    print(f"{what}: {answer!r}")


def work(engine, n, started):
    for i in range(25):
        with Session(engine) as session, session.begin():
            session.execute(sa.update(Book).where(Book.id == 10 + n).values(stock=Book.stock + 1))
            session.execute(sa.update(Book).where(Book.id == 10).values(stock=Book.stock + 1))
        with Session(engine) as session:
            assert session.get(Book, 10 + n).title == f"book {9 + n}"
        if i == 0:
            started.wait()


def main():
    url = sa.engine.URL.create(
        "postgresql+psycopg2", os.environ["PGUSER"], os.environ["PGPASSWORD"],
        os.environ["PGHOST"], int(os.environ["PGPORT"]), os.environ["PGDATABASE"])
    engine = sa.create_engine(url, pool_size=THREADS + 1, max_overflow=0, pool_pre_ping=True, future=True)
    Base.metadata.create_all(engine)
    say("tables", sorted(sa.inspect(engine).get_table_names()))
    say("columns", sa.inspect(engine).get_columns("books"))

    with Session(engine) as session, session.begin():
        ann = Author(name="Ann")
        ann.books = [Book(title=f"book {i}", stock=i, extra={"i": i}) for i in range(500)]
        session.add(ann)
    with Session(engine) as session, session.begin():
        book = session.execute(sa.select(Book).where(Book.id == 1).with_for_update()).scalar_one()
        book.stock = 7
        session.flush()
        try:
            with session.begin_nested():
                session.add(Book(title="book 2"))
                session.flush()
        except IntegrityError as err:
            say("duplicate in a savepoint", (err.orig.pgcode, str(err.orig)))
        say("in the transaction", session.execute(sa.select(Book.stock).where(Book.id == 1)).all())
    with Session(engine) as session:
        found = session.execute(sa.select(Book).options(joinedload(Book.author)).where(Book.extra["i"].as_integer() == 7)).scalar_one()
        say("joined", (found.title, found.author.name))
    with engine.begin() as conn:
        upsert = insert(Book).values(title="book 3", stock=1)
        say("upsert", conn.execute(upsert.on_conflict_do_update(
            index_elements=["title"], set_={"stock": upsert.excluded.stock}).returning(Book.id, Book.stock)).all())
        rows = conn.execution_options(stream_results=True, max_row_buffer=50).execute(sa.select(Book.id))
        say("streamed", sum(row.id for row in rows))
    for level in ("SERIALIZABLE", "AUTOCOMMIT", "REPEATABLE READ"):
        with engine.connect().execution_options(isolation_level=level) as conn:
            say(level, conn.execute(sa.text("SHOW transaction_isolation")).scalar())
    with engine.connect() as conn:
        say("the default again", conn.execute(sa.text("SHOW transaction_isolation")).scalar())

    # Alter the table while all pooled connections are in use.
    started = Barrier(THREADS + 1)
    with ThreadPoolExecutor(THREADS) as threads:
        working = [threads.submit(work, engine, n + 1, started) for n in range(THREADS)]
        started.wait()
        with engine.begin() as conn:
            op = Operations(MigrationContext.configure(conn))
            op.add_column("books", sa.Column("pages", sa.Integer, server_default="100"))
            op.alter_column("books", "stock", type_=sa.BigInteger)
        for w in working:
            w.result()
    with engine.connect() as conn:
        rows = conn.execute(sa.text("SELECT * FROM books WHERE id BETWEEN :a AND :b ORDER BY id"), {"a": 10, "b": 14})
        say("after all", (list(rows.keys()), rows.all()))
    Base.metadata.drop_all(engine)
    engine.dispose()


main()
