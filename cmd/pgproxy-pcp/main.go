// Command pgproxy-pcp queries and controls a running pgproxy. The pgproxy binary accepts the same commands.
package main

import (
	"os"

	"github.com/pgproxy/pgproxy/pcp/cli"
)

// version is set by the linker in Makefile builds. It is empty otherwise.
var version string

func main() { os.Exit(cli.Main("pgproxy-pcp", version)) }
