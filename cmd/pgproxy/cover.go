//go:build cover

package main

import _ "github.com/pgproxy/pgproxy/internal/testing/counters" // for make cover
