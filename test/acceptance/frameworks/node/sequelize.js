// Test application for Sequelize. It prints its query results.
'use strict'
const assert = require('assert')
const { DataTypes, Sequelize, Transaction } = require('sequelize')
const { say, failure } = require('./say')

async function main () {
  const db = new Sequelize({
    dialect: 'postgres', host: process.env.PGHOST, port: process.env.PGPORT, logging: false,
    username: process.env.PGUSER, password: process.env.PGPASSWORD, database: process.env.PGDATABASE,
    pool: { min: 0, max: 4, idle: 60000 },
  })
  const Author = db.define('author', { name: { type: DataTypes.STRING, unique: true }, tags: DataTypes.ARRAY(DataTypes.TEXT) }, { timestamps: false })
  const Book = db.define('book', {
    title: { type: DataTypes.STRING, allowNull: false },
    kind: DataTypes.ENUM('paper', 'sound'),
    stock: { type: DataTypes.INTEGER, defaultValue: 0 },
    extra: DataTypes.JSONB,
  }, { timestamps: false, indexes: [{ unique: true, fields: ['title'] }] })
  Author.hasMany(Book)
  Book.belongsTo(Author)
  await db.sync()
  await db.sync({ alter: true })
  say('tables', await db.getQueryInterface().showAllTables())
  say('columns', await db.getQueryInterface().describeTable('books'))

  const author = await Author.create({ name: 'Ann', tags: ['a', 'b'] })
  await Book.bulkCreate(Array.from({ length: 300 }, (_, i) => ({ title: `book ${i}`, kind: 'paper', stock: i, extra: { i }, authorId: author.id })))
  say('joined', await Author.findAll({ include: { model: Book, where: { 'extra.i': 7 } } }))
  await db.transaction({ isolationLevel: Transaction.ISOLATION_LEVELS.REPEATABLE_READ }, async (transaction) => {
    const book = await Book.findByPk(1, { transaction, lock: transaction.LOCK.UPDATE })
    await book.update({ stock: 7 }, { transaction })
    say('duplicate in a savepoint', await failure(db.transaction({ transaction }, (inner) => Book.create({ title: 'book 2' }, { transaction: inner }))))
    say('isolation', await db.query('SHOW transaction_isolation', { transaction, plain: true }))
  })
  say('rolled back', await failure(db.transaction(async (transaction) => {
    await Book.destroy({ where: {}, transaction })
    throw new Error('never mind')
  })))
  say('found or created', (await Author.findOrCreate({ where: { name: 'Bob' } }))[1])
  say('upsert', await Author.upsert({ id: 1, name: 'Ann', tags: [] }))
  say('bound', await db.query('SELECT $1::int + $2::int AS sum', { bind: [1, 2], plain: true }))
  say('sum', await Book.sum('stock'))

  // Alter the table while all pooled connections are in use.
  const work = async (n) => {
    for (let i = 0; i < 25; i++) {
      await db.transaction(async (transaction) => {
        await Book.increment('stock', { where: { id: 10 + n }, transaction })
        await Book.increment('stock', { where: { id: 10 }, transaction })
      })
      assert.strictEqual((await Book.findByPk(10 + n)).title, `book ${9 + n}`)
    }
  }
  const working = [1, 2, 3, 4].map(work)
  const schema = db.getQueryInterface()
  await schema.addColumn('books', 'pages', { type: DataTypes.INTEGER, defaultValue: 100 })
  await schema.changeColumn('books', 'stock', { type: DataTypes.BIGINT })
  await Promise.all(working)
  say('after all', await db.query('SELECT * FROM books WHERE id BETWEEN 10 AND 14 ORDER BY id', { type: 'SELECT' }))
  await db.drop({})
  await db.close()
}

main().catch((err) => { console.error(err); process.exit(1) })
