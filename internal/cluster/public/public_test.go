package public

import (
	"crypto/sha256"
	"fmt"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// TestEveryKindHasARule fails for a new kind of event until its author has decided which of its texts are public.
func TestEveryKindHasARule(t *testing.T) {
	for kind := cluster.EventUnknown + 1; kind.String() != cluster.EventUnknown.String(); kind++ {
		if _, ok := eventTexts[kind]; !ok {
			t.Errorf("eventTexts lacks %s", kind)
		}
	}
}

func TestText(t *testing.T) {
	for text, want := range map[string]string{
		"":                                 "",
		`role "alice" does not exist`:      Hidden,
		"alice":                            Hidden,
		"it answers to alice":              Hidden,
		"alice said: h1 is lost":           Hidden,
		"h1 is lost\nalice":                Hidden,
		"not seen by h1, h2: alice":        "not seen by h1, h2 " + Hidden,
		"hung: alice; h1 is lost":          "hung " + Hidden,
		"ordered by anna as postgres":      "ordered by an operator",
		"failover; ordered by anna: alice": "failover; ordered by an operator " + Hidden,
		"refused: nobody listens there for h2, h3 (user=alice; h1 is lost)": "refused: nobody listens there for h2, h3",
	} {
		if got := Text(text); got != want {
			t.Errorf("Text(%q) = %q, want %q", text, got, want)
		}
	}
}

// TestDiffers checks that the position of a configuration error is shown for members of this release and of earlier ones.
func TestDiffers(t *testing.T) {
	for _, prefix := range []string{cluster.DiffersByFault, "the file has a fault, the old configuration is in force: "} {
		if got, want := Differs(prefix+"p.yaml:3:1: alice: unknown key"), prefix+"p.yaml:3:1 "+Hidden; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// TestPhrasesAreFrozen checks that the phrases are those of release 1.0.1. If it fails, restore them, and give the
// new reason a code in package cause.
func TestPhrasesAreFrozen(t *testing.T) {
	const want = "acbea9807ed9a228c7e8c7e6766c1c6a9e619a0694d379698d6d0cca5492e1fc"
	if got := fmt.Sprintf("%x", sha256.Sum256([]byte(phrases))); got != want {
		t.Errorf("the phrases have the checksum %s, want %s", got, want)
	}
}

// TestCause checks that no free text of a cause is public, however deeply it is wrapped.
func TestCause(t *testing.T) {
	members := []string{"h2", "h3"}
	refused := &cause.Cause{Code: cause.Refused, Members: members, Errors: []string{"alice"}}
	for want, c := range map[string]*cause.Cause{
		"refused: it refuses connections from h2, h3":                                       refused,
		"not seen by h2, h3 " + Hidden:                                                      {Code: cause.NotSeen, Members: members, Error: "alice is lost"},
		"its promotion was given up: ordered by an operator":                                {Code: cause.PromotionGivenUp, Inner: &cause.Cause{Code: cause.Ordered, Operator: "alice"}},
		"h1 is back " + Hidden:                                                              {Code: cause.PrimaryIsBack, Primary: "h1", Inner: cause.Quote("alice")},
		"cannot write " + Hidden:                                                            {Code: cause.CannotWrite, Inner: cause.Quote("alice")},
		"cause unknown, last SQLSTATE " + Hidden:                                            {Code: cause.LastSQLState, SQLState: "alice"},
		"h2 cannot vote; refused: it refuses connections from h2, h3":                       {Code: cause.Both, Inner: &cause.Cause{Code: cause.PartnerCannotVote, Member: "h2"}, Next: refused},
		"refused: it refuses connections from h2, h3; cannot write: the disk of /a is full": {Code: cause.DownAndCannotWrite, Inner: refused, Quote: "the disk of /a is full"},
	} {
		if got := Cause(c).String(); got != want {
			t.Errorf("Cause(%q) = %q, want %q", c, got, want)
		}
	}
}
