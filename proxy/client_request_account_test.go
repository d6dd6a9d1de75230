package proxy

import (
	"testing"

	"github.com/pgproxy/pgproxy/proxy/auth"
)

// TestKeysOfAccounts checks that a connection's pool key depends on the role, the database and their settings
// at login. The basis of the key stays the same if only the settings differ.
func TestKeysOfAccounts(t *testing.T) {
	by := testClient("u").login()
	key, basis := by.keys(&auth.Account{Role: 7, Database: 8, Settings: "{a=b}"})
	for _, test := range []struct {
		what               string
		account            auth.Account
		sameKey, sameBasis bool
	}{
		{"the same", auth.Account{Role: 7, Database: 8, Settings: "{a=b}"}, true, true},
		{"other settings", auth.Account{Role: 7, Database: 8}, false, true},
		{"a superuser", auth.Account{Role: 7, Database: 8, Settings: "{a=b}", Super: true}, false, true},
		{"another role", auth.Account{Role: 9, Database: 8, Settings: "{a=b}"}, false, false},
		{"another database", auth.Account{Role: 7, Database: 9, Settings: "{a=b}"}, false, false},
		{"nobody knows which", auth.Account{}, false, false},
	} {
		if k, b := by.keys(&test.account); (k == key) != test.sameKey || (b == basis) != test.sameBasis {
			t.Errorf("%s: the same key %v, the same basis %v", test.what, k == key, b == basis)
		}
	}
}
