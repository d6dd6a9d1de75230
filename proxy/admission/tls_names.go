package admission

import (
	"fmt"
	"net/netip"
	"regexp"
	"strings"
)

// Names is the value of listen.tls.names: host names and IP addresses, separated by spaces.
type Names string

// Check returns an error for the first name that a certificate cannot have.
func (n Names) Check() error {
	for name := range strings.FieldsSeq(string(n)) {
		if !IsCertificateName(name) {
			return fmt.Errorf("%q is neither a host name such as db.example.com nor an IP address", name)
		}
	}
	return nil
}

// dnsName matches a host name in ASCII, whose first label may be a wildcard.
var dnsName = regexp.MustCompile(`^(\*\.)?\w[\w-]{0,62}(\.\w[\w-]{0,62})*$`)

// IsCertificateName reports whether host is a host name or an IP address that a client can find in a certificate.
func IsCertificateName(host string) bool {
	if ip, err := netip.ParseAddr(host); err == nil {
		return !ip.IsUnspecified() && ip.Zone() == ""
	}
	return len(host) <= 253 && dnsName.MatchString(host)
}
