package identity

import (
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"slices"
	"testing"
	"time"
)

func clientAuthority(t *testing.T, secret string) *ClientAuthority {
	t.Helper()
	a, err := NewClientAuthority([]byte(secret))
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// TestClientAuthorityNeverChanges protects the files that clients have stored.
func TestClientAuthorityNeverChanges(t *testing.T) {
	const want = "73c2f31bee6483eef4f32d4640101f319ba46c6e6a6e4dff4ca50c71f3c451dc"
	if got := fmt.Sprintf("%x", sha256.Sum256(clientAuthority(t, "0123456789abcdef").PEM())); got != want {
		t.Errorf("the CA has the digest %s, want %s", got, want)
	}
}

func TestIssue(t *testing.T) {
	now := time.Now()
	pair, err := clientAuthority(t, "0123456789abcdef").Issue([]string{"10.77.0.100", "db.example.com", "fd00::1"}, now)
	if err != nil {
		t.Fatal(err)
	}
	const day = 24 * time.Hour
	for _, tc := range []struct {
		secret, host string
		after        time.Duration
		want         bool
	}{
		{"0123456789abcdef", "10.77.0.100", 0, true},
		{"0123456789abcdef", "fd00::1", -day, true},
		{"0123456789abcdef", "db.example.com", 89 * day, true},
		{"0123456789abcdef", "db.example.com", 91 * day, false},
		{"0123456789abcdef", "10.77.0.101", 0, false},
		{"another cluster's secret", "10.77.0.100", 0, false},
	} {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(clientAuthority(t, tc.secret).PEM())
		if _, err := pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: tc.host, CurrentTime: now.Add(tc.after)}); (err == nil) != tc.want {
			t.Errorf("%+v: Verify returned %v", tc, err)
		}
	}
	if got := pair.Leaf.DNSNames; !slices.Contains(got, "10.77.0.100") {
		t.Errorf("the DNS names are %q, want the IPv4 address among them, for libpq 14", got)
	}
}
