package proxy

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

func TestPoolKey(t *testing.T) {
	base := testClient("u")
	same := testClient("u")
	if base.request().Key != same.request().Key {
		t.Error("equal clients have different keys")
	}
	for _, change := range []func(c *client){
		func(c *client) { c.User = "v" },
		func(c *client) { c.Database = "d" },
		func(c *client) { c.Params = []pgwire.Parameter{{Name: "a", Value: "b"}} },
		func(c *client) { c.Account = auth.Account{Role: 1, Database: 1} },
		func(c *client) { c.Account = auth.Account{Settings: "{a=b}"} },
	} {
		c := testClient("u")
		change(c)
		if c.request().Key == base.request().Key {
			t.Errorf("%+v has the same key", c)
		}
	}
	c := testClient("u")
	c.Replication = pgwire.ReplicationDatabase
	if c.request().Key != "" {
		t.Error("a replication connection would be kept")
	}
}
