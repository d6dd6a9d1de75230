'use strict'

// say prints a result on one line.
exports.say = (what, answer) => console.log(`${what}: ${JSON.stringify(answer)}`)

// failure returns the application-visible part of an expected error.
exports.failure = (promise) => promise.then(
  (answer) => { throw new Error(`no error but ${JSON.stringify(answer)}`) },
  (err) => {
    const { message, code, severity, detail, table, constraint, routine } = err.original || err.driverError || err
    return { name: err.name, message, code, severity, detail, table, constraint, routine }
  })
