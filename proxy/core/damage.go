package core

import (
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// damage is the error of a standby whose batch is running again on the primary.
type damage struct{ backend, message string }

// An application can raise any SQLSTATE, but cannot choose the source file in the error. These prefixes name the files
// of PostgreSQL that check a page, and those that check its contents. Replication copies only the second kind of damage.
var (
	pageChecks    = []string{"bufmgr.c", "bufpage.c", "md.c", "nbtpage.c", "hashutil.c", "gistutil.c"}
	contentChecks = []string{"heap", "pruneheap.c", "detoast.c", "toast_", "nbt", "hash", "gin", "gist", "spg", "brin", "multixact.c"}
)

// inspectDamage is called with each error from the server in slot.
func (x *exchange) inspectDamage(slot Slot, code string, body []byte) {
	if code != pgerrcode.DataCorrupted && code != pgerrcode.IndexCorrupted {
		return
	}
	raisedIn := func(prefix string) bool { return strings.HasPrefix(string(pgwire.ErrorField(body, 'F')), prefix) }
	ofPage := slices.ContainsFunc(pageChecks, raisedIn)
	if !ofPage && !slices.ContainsFunc(contentChecks, raisedIn) {
		return
	}
	s := x.server[slot]
	found := damage{s.backend, code + ": " + string(pgwire.ErrorField(body, 'M'))}
	switch {
	case s.writable:
		x.writableCold().damage = nil
		x.env.PrimaryDamaged(found.message)
	case slot == Standby && !x.boundToStandby():
		x.writableCold().damage = &found
	case ofPage: // The primary does not get to run the batch.
		x.env.StandbyDamaged(found.backend, found.message)
	}
}

// confirmDamage is called when the primary has ended a batch of the client.
func (x *exchange) confirmDamage() {
	if found := x.cold.damage; found != nil {
		x.cold.damage = nil
		x.env.StandbyDamaged(found.backend, found.message)
	}
}
