package proxy

import (
	"testing"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
)

// TestOnlyALostListenerIsAPrecaution checks which writes let their session survive the loss of the primary.
func TestOnlyALostListenerIsAPrecaution(t *testing.T) {
	s := newTest(t, testConfig(t), newFakeCluster(testState("h:1")), Deps{})
	env := newSessionEnv(s.newSession(t.Context(), testClient("u")))
	env.settings = lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}
	functions := lbtest.Catalog(lbtest.Schema{Functions: []lbtest.Function{{Name: "plain", Volatile: true}, {Name: "opaque", Volatile: true, Opaque: true}}})
	for _, trust := range []catalog.Trust{catalog.TrustListenerLost, catalog.TrustChanged, catalog.TrustNewSettings} {
		env.database.Catalog.Replace(functions, trust)
		for _, name := range []string{"plain", "opaque", "missing"} {
			got, want := env.Classify([]byte("SELECT "+name+"()")).Precaution, trust == catalog.TrustListenerLost && name == "plain"
			if got != want {
				t.Errorf("%s() with trust %d: Precaution = %t, want %t", name, trust, got, want)
			}
		}
	}
}
