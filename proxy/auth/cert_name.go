package auth

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/hex"
	"fmt"
	"strings"
)

// commonName returns the first common name in a certificate's subject, as OpenSSL does. (crypto/x509 uses the
// last one.) It returns "" if the name contains a NUL byte (CVE-2009-4034).
func commonName(cert *x509.Certificate) string {
	oid := asn1.ObjectIdentifier{2, 5, 4, 3}
	for _, n := range cert.Subject.Names {
		if !n.Type.Equal(oid) {
			continue
		}
		name, _ := n.Value.(string)
		if strings.IndexByte(name, 0) >= 0 {
			return ""
		}
		return name
	}
	return ""
}

// rdnNames maps attribute OIDs to the short names that RFC 2253 and OpenSSL use.
var rdnNames = map[string]string{
	"2.5.4.3": "CN", "2.5.4.5": "serialNumber", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST", "2.5.4.9": "street",
	"2.5.4.10": "O", "2.5.4.11": "OU", "2.5.4.17": "postalCode", "2.5.4.4": "SN", "2.5.4.42": "GN", "2.5.4.12": "title",
	"0.9.2342.19200300.100.1.25": "DC", "0.9.2342.19200300.100.1.1": "UID", "1.2.840.113549.1.9.1": "emailAddress",
}

// distinguishedName returns a certificate's subject in the form that PostgreSQL compares
// (be-secure-openssl.c): RFC 2253, with the last attribute first. It returns "" if the subject is empty or
// invalid.
func distinguishedName(cert *x509.Certificate) string {
	var subject pkix.RDNSequence
	if rest, err := asn1.Unmarshal(cert.RawSubject, &subject); err != nil || len(rest) > 0 {
		return ""
	}
	var out []string
	for i := len(subject) - 1; i >= 0; i-- {
		var set []string
		for j := len(subject[i]) - 1; j >= 0; j-- {
			a := subject[i][j]
			name, known := rdnNames[a.Type.String()]
			value, text := a.Value.(string)
			if !known {
				name = a.Type.String()
			}
			if !known || !text {
				der, err := asn1.Marshal(a.Value)
				if err != nil {
					return ""
				}
				set = append(set, name+"=#"+strings.ToUpper(hex.EncodeToString(der)))
				continue
			}
			set = append(set, name+"="+escapeRDN(value))
		}
		out = append(out, strings.Join(set, "+"))
	}
	return strings.Join(out, ",")
}

// escapeRDN escapes an attribute value as specified in RFC 2253, section 2.4.
func escapeRDN(s string) string {
	var b strings.Builder
	for i := range len(s) {
		switch c := s[i]; {
		case strings.IndexByte(`,+"\\<>;`, c) >= 0, c == ' ' && (i == 0 || i == len(s)-1), c == '#' && i == 0:
			b.WriteByte('\\')
			b.WriteByte(c)
		case c < 0x20 || c == 0x7F:
			fmt.Fprintf(&b, `\%02X`, c)
		default:
			b.WriteByte(c)
		}
	}
	return b.String()
}
