package proxy

import (
	"fmt"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestRestores checks that the settings of the client's login are restored, except those that the client set
// itself and those that only a superuser may set.
func TestRestores(t *testing.T) {
	c := testClient("u")
	c.Account = auth.Account{Role: 1, Database: 1, Settings: "{search_path=blue,timezone=CET,work_mem=1MB}"}
	c.Params = []pgwire.Parameter{{Name: "TimeZone", Value: "UTC"}, {Name: "options", Value: "--lock-timeout=5"}}
	login := &connExtras{
		account: auth.Account{Role: 1, Database: 1, Settings: "{search_path=green,work_mem=1MB,jit=off,geqo=off,lock_timeout=1,log_statement=all}"},
		defaults: auth.SettingDefaults{ // the default of geqo is missing, as if it could not be read
			"jit": {Value: "on"}, "lock_timeout": {Value: "0"}, "log_statement": {Value: "none", Fixed: true},
		},
	}
	l := &pool.BackendConn{Owner: login}
	l.Key, l.Basis = c.login().keys(&login.account)
	if got := fmt.Sprint(c.settingsToRestore(l)); got != "[{search_path blue} {jit on}]" {
		t.Errorf("restores %s", got)
	}
	l.Key = c.request().Key
	if got := c.settingsToRestore(l); got != nil {
		t.Errorf("the same account: restores %v", got)
	}
}

// TestDefaultIsolation checks that startup parameters take precedence over the settings of the role.
func TestDefaultIsolation(t *testing.T) {
	const role = `{jit=off,"default_transaction_isolation=repeatable read"}`
	for _, test := range []struct{ settings, name, value, want string }{
		{"", "user", "u", ""},
		{"{jit=off}", "user", "u", ""},
		{role, "user", "u", "repeatable read"},
		{role, "options", "-c jit=off", "repeatable read"},
		{role, "options", "--default-transaction-isolation=Serializable", "serializable"},
		{"", "options", `-c default_transaction_isolation=repeatable\ read -c jit=off`, "repeatable read"},
		{role, "options", `-c default_transaction_isolation=read\ committed`, "read committed"},
		{role, "default_transaction_isolation", "READ COMMITTED", "read committed"},
	} {
		c := testClient("u")
		c.Account.Settings, c.Params = test.settings, []pgwire.Parameter{{Name: test.name, Value: test.value}}
		if got := c.defaultIsolation(); got != test.want {
			t.Errorf("%s, and %s %s: %q, want %q", test.settings, test.name, test.value, got, test.want)
		}
	}
}
