package diagnosis

import (
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/public"
)

// certificates finds the certificates of peers that are about to expire or fail verification. A fault of a server
// is one finding, however many members report it.
func certificates(s *Snapshot) (all []Finding) {
	members := s.reporting()
	for _, member := range members {
		for _, c := range s.Reports[member].Certificates {
			f, seenBy := Finding{Backend: c.Backend, Since: c.Since}, []string{member}
			if c.Backend == "" {
				f.Member = member
			} else {
				seenBy = slices.DeleteFunc(slices.Clone(members), func(m string) bool { return !slices.ContainsFunc(s.Reports[m].Certificates, c.Same) })
			}
			switch {
			case member != seenBy[0]:
				continue
			case c.Rejected:
				f.Kind = "certificate_rejected"
				f = found(f, strings.Join(seenBy, ", "))
			default:
				f.Kind, f.Text = cluster.ProblemCertificate.String(), "a certificate is about to expire"
			}
			f.Text, f.Public = f.Text+": "+c.Text, f.Text+" "+public.Hidden
			all = append(all, f)
		}
	}
	return all
}
