// Runs the requests of pools_test.go with node-postgres.
'use strict';

const fs = require('node:fs');
const readline = require('node:readline');
const pg = require('pg');

// SNIPPET

async function request(id, style) {
  let step = 'acquire', client;
  try {
    client = await pool.connect();
    step = 'set';
    if (style.includes('set')) await client.query(`SET app.request = ${id}`);
    step = 'write';
    if (style.includes('transaction')) await client.query('BEGIN');
    await client.query('INSERT INTO requests (id) VALUES ($1)', [id]);
    if (style.includes('transaction')) await client.query('COMMIT');
    return 'done';
  } catch (err) {
    if (client && style.includes('transaction')) await client.query('ROLLBACK').catch(console.error);
    return `${step} ${err.severity ? err.code : '-'} ${JSON.stringify(err.message)}`;
  } finally {
    client?.release();
  }
}

readline.createInterface({ input: process.stdin }).on('line', async (line) => {
  const [id, style] = line.split(' ');
  console.log(id, await request(id, style));
});
