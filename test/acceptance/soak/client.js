// Soak clients for node-postgres. The argument describes them in JSON. They print errors and
// notifications, and stop at the end of standard input.
'use strict'
const fs = require('fs')
const { Client } = require('pg')

const share = JSON.parse(process.argv[2])
let stopping = false
const logins = new Map() // when each client began its last login
const pause = (seconds) => new Promise((resolve) => setTimeout(resolve, seconds * 1000))
const tell = (client, op, err, id = 0) => console.log(JSON.stringify({
  client, op, id, ...(err && { state: err.code?.length === 5 ? err.code : '', text: err.message, login: logins.get(client) }),
}))

async function connect (client) {
  logins.set(client, Date.now())
  const password = fs.readFileSync(`${share.passwords}/${share.role}`, 'utf8')
  const conn = new Client({ host: '127.0.0.1', port: share.port, database: 'app', user: share.role, password })
  conn.on('error', (err) => { conn.lost ||= err })
  conn.on('end', () => { conn.lost ||= new Error('the connection has ended') })
  await conn.connect()
  return conn
}

const ops = {
  async read (conn, n) {
    const { rows } = await conn.query({ name: 'read', text: 'SELECT * FROM items WHERE id = $1', values: [n] })
    if (rows[0].name !== `item ${n}`) throw new Error('another item')
  },
  async write (conn, n) { await conn.query('INSERT INTO log (who, n) VALUES ($1, $2)', [share.role, n]) },
  async transaction (conn, n) {
    await conn.query('BEGIN')
    try {
      await conn.query('SELECT hits FROM items WHERE id = $1 FOR UPDATE', [n])
      await conn.query('UPDATE items SET hits = hits + 1 WHERE id = $1', [n])
      await conn.query('COMMIT')
    } catch (err) {
      if (!conn.lost) await conn.query('ROLLBACK')
      throw err
    }
  },
}

async function work (number) {
  const name = `${share.role}-${number}`
  let conn
  while (!stopping) {
    await pause(share.pace * (0.5 + Math.random()))
    let op = 'connect'
    try {
      conn ||= await connect(name)
      op = ['read', 'read', 'write', 'transaction'][Math.floor(Math.random() * 4)]
      await ops[op](conn, 1 + Math.floor(Math.random() * 1000))
      if (Math.random() < 0.05) {
        await conn.end()
        conn = undefined
      }
    } catch (err) {
      tell(name, op, err)
      // Like a pool, drop a connection that is lost or whose cached plan the server has rejected.
      if (conn?.lost || err.code === '0A000') {
        await conn.end().catch(() => {})
        conn = undefined
      }
    }
  }
  await conn?.end().catch(() => {})
}

async function listen (number) {
  const name = `${share.role}-${number}`
  try {
    const conn = await connect(name)
    conn.on('notification', (n) => tell(name, 'notified', undefined, +n.payload))
    await conn.query('LISTEN soak')
    tell(name, 'listening')
    while (!stopping) {
      await pause(1)
      if (conn.lost) throw conn.lost
    }
    await conn.end()
  } catch (err) { tell(name, 'listen', err) }
}

process.stdin.on('end', () => { stopping = true }).resume()
for (let n = 0; n < share.clients; n++) (n < share.listeners ? listen : work)(n)
