// Test application for Knex. It prints its query results.
'use strict'
const assert = require('assert')
const knex = require('knex')
const { say, failure } = require('./say')

const migrations = {
  '1_books': {
    up: (db) => db.schema.createTable('books', (t) => {
      t.increments('id')
      t.string('title').notNullable().unique()
      t.integer('stock').notNullable().defaultTo(0)
    }),
    down: (db) => db.schema.dropTable('books'),
  },
  '2_pages': {
    up: (db) => db.schema.alterTable('books', (t) => {
      t.integer('pages').notNullable().defaultTo(100)
      t.bigInteger('stock').notNullable().alter()
    }),
    down: (db) => db.schema.alterTable('books', (t) => t.dropColumn('pages')),
  },
}
const source = (...names) => ({
  getMigrations: async () => names,
  getMigrationName: (name) => name,
  getMigration: async (name) => migrations[name],
})

async function main () {
  const db = knex({ client: 'pg', connection: {}, pool: { min: 4, max: 4 } })
  say('migrated', await db.migrate.latest({ migrationSource: source('1_books') }))
  await db.batchInsert('books', Array.from({ length: 500 }, (_, i) => ({ title: `book ${i}`, stock: i })), 100)
  say('count', await db('books').count('* as n').sum('stock as stock'))
  await db.transaction(async (trx) => {
    await trx('books').where('id', 1).update({ stock: 7 })
    say('duplicate in a savepoint', await failure(trx.transaction((inner) => inner('books').insert({ title: 'book 2' }))))
    say('in the transaction', await trx('books').where('id', 1).forUpdate().first())
  })
  say('rolled back', await failure(db.transaction(async (trx) => {
    await trx('books').del()
    throw new Error('never mind')
  })))
  say('upsert', await db('books').insert({ title: 'book 3', stock: 1 }).onConflict('title').merge().returning('*'))
  const streamed = []
  for await (const row of db('books').orderBy('id').limit(5).stream()) streamed.push(row.title)
  say('stream', streamed)

  // Alter the table while all pooled connections are in use.
  const work = async (n) => {
    for (let i = 0; i < 25; i++) {
      await db.transaction(async (trx) => {
        await trx('books').where('id', 10 + n).increment('stock', 1)
        await trx('books').where('id', 10).increment('stock', 1)
      })
      assert.strictEqual((await db('books').select('title').where('id', 10 + n))[0].title, `book ${9 + n}`)
    }
  }
  const working = [1, 2, 3, 4].map(work)
  say('migrated', await db.migrate.latest({ migrationSource: source('1_books', '2_pages') }))
  await Promise.all(working)
  say('after all', await db('books').whereBetween('id', [10, 14]).orderBy('id'))
  say('nothing to do', await db.migrate.latest({ migrationSource: source('1_books', '2_pages') }))
  say('migrated back', await db.migrate.rollback({ migrationSource: source('1_books', '2_pages') }, true))
  await db.destroy()
}

main().catch((err) => { console.error(err); process.exit(1) })
