// Test application for TypeORM. It prints its query results.
'use strict'
require('reflect-metadata')
const assert = require('assert')
const { DataSource, EntitySchema } = require('typeorm')
const { say, failure } = require('./say')

const Author = new EntitySchema({
  name: 'Author', tableName: 'authors',
  columns: { id: { type: Number, primary: true, generated: true }, name: { type: String, unique: true } },
  relations: { books: { type: 'one-to-many', target: 'Book', inverseSide: 'author' } },
})
const Book = new EntitySchema({
  name: 'Book', tableName: 'books',
  columns: {
    id: { type: Number, primary: true, generated: true },
    title: { type: String, unique: true },
    stock: { type: Number, default: 0 },
    extra: { type: 'jsonb', nullable: true },
  },
  relations: { author: { type: 'many-to-one', target: 'Author', inverseSide: 'books' } },
})

class Books1700000000001 {
  name = 'Books1700000000001'
  async up (runner) {
    await runner.query('CREATE TABLE authors (id serial PRIMARY KEY, name varchar NOT NULL UNIQUE)')
    await runner.query(`CREATE TABLE books (id serial PRIMARY KEY, title varchar NOT NULL UNIQUE,
      stock int NOT NULL DEFAULT 0, extra jsonb, "authorId" int REFERENCES authors)`)
  }

  async down (runner) { await runner.query('DROP TABLE books, authors') }
}
class Pages1700000000002 {
  name = 'Pages1700000000002'
  async up (runner) {
    await runner.query('ALTER TABLE books ADD COLUMN pages int NOT NULL DEFAULT 100')
    await runner.query('ALTER TABLE books ALTER COLUMN stock TYPE bigint')
  }

  async down (runner) { await runner.query('ALTER TABLE books DROP COLUMN pages') }
}

const open = (migrations) => new DataSource({
  type: 'postgres', host: process.env.PGHOST, port: +process.env.PGPORT, username: process.env.PGUSER,
  password: process.env.PGPASSWORD, database: process.env.PGDATABASE, poolSize: 4,
  entities: [Author, Book], migrations, migrationsTransactionMode: 'each',
}).initialize()

async function main () {
  const db = await open([Books1700000000001])
  say('migrated', (await db.runMigrations()).map((m) => m.name))
  const author = await db.getRepository(Author).save({ name: 'Ann' })
  const books = db.getRepository(Book)
  await books.save(Array.from({ length: 300 }, (_, i) => ({ title: `book ${i}`, stock: i, extra: { i }, author })), { chunk: 100 })
  say('joined', await db.getRepository(Author).find({ relations: { books: true }, where: { books: { title: 'book 7' } } }))
  await db.transaction('SERIALIZABLE', async (manager) => {
    await manager.update(Book, 1, { stock: 7 })
    say('duplicate in a savepoint', await failure(manager.transaction((inner) => inner.insert(Book, { title: 'book 2' }))))
    say('in the transaction', await manager.findOne(Book, { where: { id: 1 }, lock: { mode: 'pessimistic_write' } }))
  })
  say('rolled back', await failure(db.transaction(async (manager) => {
    await manager.createQueryBuilder().delete().from(Book).execute()
    throw new Error('never mind')
  })))
  await books.upsert([{ title: 'book 3', stock: 1 }], ['title'])
  say('page', await books.findAndCount({ order: { id: 'ASC' }, skip: 2, take: 3 }))

  // Alter the table while all pooled connections are in use.
  const work = async (n) => {
    for (let i = 0; i < 25; i++) {
      await db.transaction(async (manager) => {
        await manager.increment(Book, { id: 10 + n }, 'stock', 1)
        await manager.increment(Book, { id: 10 }, 'stock', 1)
      })
      assert.strictEqual((await books.findOneBy({ id: 10 + n })).title, `book ${9 + n}`)
    }
  }
  const working = [1, 2, 3, 4].map(work)
  const next = await open([Books1700000000001, Pages1700000000002])
  say('migrated', (await next.runMigrations()).map((m) => m.name))
  await Promise.all(working)
  say('after all', await next.query('SELECT * FROM books WHERE id BETWEEN $1 AND $2 ORDER BY id', [10, 14]))
  await next.undoLastMigration()
  await next.undoLastMigration()
  await next.destroy()
  await db.destroy()
}

main().catch((err) => { console.error(err); process.exit(1) })
