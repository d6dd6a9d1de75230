// Runs the query in the first argument for each number from 1 to the second argument, and checks that it returns
// the square.
'use strict';

const assert = require('node:assert/strict');
const { Client } = require('pg');

async function main(sql, count) {
  const client = new Client();
  await client.connect();
  for (let n = 1; n <= count; n++) {
    assert.deepEqual((await client.query(sql, [n])).rows, [{ square: n * n }]);
  }
  await client.end();
}

main(process.argv[2], Number(process.argv[3]));
