// Runs the commands of TestRefused with a pool of node-postgres.
'use strict';

const readline = require('node:readline');
const { Pool } = require('pg');

const pool = new Pool({ max: 1 });

async function transaction(sql) {
  const client = await pool.connect();
  try {
    // The driver sends the statement even if BEGIN fails.
    await Promise.all([client.query('BEGIN'), client.query(sql)]);
    await client.query('COMMIT');
  } catch (err) {
    await client.query('ROLLBACK');
    throw err;
  } finally {
    client.release();
  }
}

async function main() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [, verb, sql] = line.match(/(\w+) (.*)/);
    const done = verb === 'transaction' ? transaction(sql) : pool.query(sql);
    console.log(await done.then(() => '00000', (err) => `${err.code} ${err.message}`));
  }
  await pool.end();
}

main();
