package core

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// Notice sends the client a NOTICE from pgproxy, even while a statement is running.
func (c *Core) Notice(text string) {
	if c.phase == sessionOpen {
		c.exchange.toClient(None, pgwire.AppendNotice(nil, "NOTICE", pgerrcode.SuccessfulCompletion, "pgproxy: "+text, "", ""))
	}
}
