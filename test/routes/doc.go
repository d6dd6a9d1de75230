// Package routes tests the configuration section `routes` with the pgproxy binary and real PostgreSQL servers.
package routes
