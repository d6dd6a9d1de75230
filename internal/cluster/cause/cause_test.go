package cause

import (
	"crypto/sha256"
	"fmt"
	"os"
	"regexp"
	"testing"
	"time"
)

// filled returns a cause in which every field is set.
func filled(code Code) *Cause {
	return &Cause{
		Code: code, Backend: "h1", Primary: "h2", Standby: "h3", Member: "m1", Members: []string{"m2", "m3"}, Address: "10.0.0.9/24",
		Operation: "switchover", Operator: "anna", Duration: time.Second, Timeline: 2, SQLState: "53300",
		Errors: []string{"e1", "e2"}, Error: "e3", Quote: "q", Inner: Quote("i"), Next: Quote("n"),
	}
}

// allCodes returns the codes that codes.go declares.
func allCodes(t *testing.T) (all []Code) {
	t.Helper()
	source, err := os.ReadFile("codes.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile(`Code = "(\w+)"`).FindAllSubmatch(source, -1) {
		all = append(all, Code(m[1]))
	}
	if len(all) < len(sentences) {
		t.Fatalf("codes.go has %d codes, want at least %d", len(all), len(sentences))
	}
	return all
}

func TestEveryCodeHasAText(t *testing.T) {
	for _, code := range allCodes(t) {
		text := Wording[code] + sentences[code]
		if text == "" {
			t.Errorf("Wording has no text for %s", code)
		}
		for _, m := range regexp.MustCompile(`\{(.*?)\}`).FindAllStringSubmatch(text, -1) {
			if filled(code).field(m[1], (*Cause).String) == "" {
				t.Errorf("the text of %s has %s, which is no field", code, m[0])
			}
		}
	}
}

// TestSentencesAreFrozen checks that the texts for older members have not changed. If it fails, restore sentences and
// edit Wording instead.
func TestSentencesAreFrozen(t *testing.T) {
	const want = "ab68fcb9c93df27db51a9e5cf214f2498a5d187f1225f1dfbe2416b407aa2e45"
	if got := fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, sentences))); got != want {
		t.Errorf("the sentences have the checksum %s, want %s", got, want)
	}
}

// TestOf checks that a stored sentence gets its own code if something depends on that code, and never another one.
func TestOf(t *testing.T) {
	for _, code := range allCodes(t) {
		c, want := filled(code), Quoted
		if c.Is(Ordered, LastSQLState, CrashedTwice, CannotWrite, DownAndCannotWrite, Unreachable, NotSeen, CommitsWait) {
			want = code
		}
		if got := Of(nil, c.Sentence()); !got.Is(want) {
			t.Errorf("Of(nil, %q) = %#v, want the code %s", c.Sentence(), got, want)
		}
	}
}

func TestOr(t *testing.T) {
	for _, tt := range []struct {
		cause        *Cause
		stored, want string
	}{
		{nil, "", ""},
		{nil, "cannot write: {quote}", "cannot write: {quote}"},
		{nil, "cause unknown, last SQLSTATE 53300", "the primary has too many connections, last SQLSTATE 53300"},
		{&Cause{Code: LastSQLState, SQLState: "58P01"}, "", "the primary has a system error, such as an I/O error, last SQLSTATE 58P01"},
		{&Cause{Code: LastSQLState, SQLState: "P0001"}, "", "cause unknown, last SQLSTATE P0001"},
		{&Cause{Code: MemberFault, Member: "m1", Quote: "{member}"}, "", "m1: {member}"},
		{&Cause{Code: "from_a_later_release"}, "", "from_a_later_release"},
		{filled(Refused), "", "refused: it refuses connections from m2, m3 (e1; e2)"},
		{filled(Refused).WithoutErrors(), "", "refused: it refuses connections from m2, m3"},
		{filled(NotSeen).WithoutErrors(), "", "not seen by m2, m3"},
	} {
		if got := tt.cause.Or(tt.stored); got != tt.want {
			t.Errorf("%#v.Or(%q) = %q, want %q", tt.cause, tt.stored, got, tt.want)
		}
	}
}
