package auth

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

func TestParseUserFile(t *testing.T) {
	const hash = "md5" + "0123456789abcdef0123456789abcdef"
	for text, want := range map[string]string{
		`"a" "pw"`:                             "password pw",
		"\ufeff; note\n\n\t\"a\"\t\"pw\" \r\n": "password pw",
		`"a" = "p""w\" "ignored`:               `password p"w\`,
		`"a" " p;w "`:                          "password  p;w ",
		`"a" "` + hash + `"`:                   "md5 ",
		`"a" "` + hash + `0"`:                  "password " + hash + "0",
		`"a" ""`:                               "no password",
		`"A" "pw"` + "\n" + `"a""" "pw"`:       "not listed",
		"\"a\" \"old\"\n\"a\" \"pw\"":          "password pw; f:2: this entry replaces the one for the same user on line 1",
		`"a" "SCRAM-SHA-256$4096"`:             "password SCRAM-SHA-256$4096; f:1: the password is not a valid SCRAM verifier, so it counts as a plaintext password",
		"\n# hunter2":                          `f:2: the line must have the form "user" "password", or begin with a semicolon if it is a comment`,
		`"a" hunter2`:                          `f:1: a password in double quotes must follow the user name; write "" for none`,
		"\"a hunter2\n\"b\" \"hunter2\"\"":     "f:1: the user name has no closing double quote\nf:2: the password has no closing double quote",
		"\"a\" \"hunter2\x00\"":                "f:1: found a NUL byte: save the file as text in UTF-8",
	} {
		var got string
		switch f, err := ParseUserFile(strings.NewReader(text), "f", false); {
		case err != nil:
			got = err.Error()
		case f.find("a") == nil:
			got = "not listed"
		case f.find("a").credential == nil:
			got = "no password"
		default:
			got = f.find("a").credential.Kind.String() + " " + f.find("a").credential.password
			for _, w := range f.Warnings() {
				got += "; " + w.Error()
			}
		}
		if got != want {
			t.Errorf("%q:\n got %s\nwant %s", text, got, want)
		}
	}
}

// withUsers returns a transcript whose only source of passwords is a user file, and whose only HBA rule has the
// given method.
func withUsers(t *testing.T, method, users string) *transcript {
	t.Helper()
	f, err := ParseUserFile(strings.NewReader(users), "f", true)
	if err != nil {
		t.Fatal(err)
	}
	tr := newTranscript(t)
	tr.auth.users = func() *UserFile { return f }
	tr.auth.SetRules(builtinHBA("host all all all "+method), nil)
	return tr
}

func (tr *transcript) prepare(user string, now Present) {
	tr.x = tr.auth.Prepare(ConnInfo{User: user, Database: "d", Remote: netip.MustParseAddr("192.0.2.1")})
	tr.x.Know(now)
}

func (tr *transcript) logIn(ctx context.Context, user, password string, now Present) string {
	tr.out.Reset()
	tr.prepare(user, now)
	tr.show(tr.x.Start(ctx))
	tr.run(ctx, NewPasswordCredential(password), nil)
	return tr.out.String()
}

// TestListedUserIsIndependentOfTheRole checks that a listed user logs in whichever role the servers report for
// the session, unless that role may not log in.
func TestListedUserIsIndependentOfTheRole(t *testing.T) {
	for _, method := range []string{"scram-sha-256", "md5", "password", "trust"} {
		for _, now := range []Present{{}, {Known: true}, {Known: true, OID: 7}, {Known: true, OID: 7, CanLogin: true, Fresh: &Role{Name: "other", Exists: true, OID: 7}}} {
			for _, user := range []string{"a", "b"} {
				tr := withUsers(t, method, `"a" "pw"`)
				got := tr.logIn(t.Context(), user, "pw", now)
				if want := user == "a" && (now.OID == 0 || now.CanLogin); (tr.step.Done != nil) != want || tr.authQueries != 0 {
					t.Errorf("%s, %s, %+v: %d auth queries\n%s", method, user, now, tr.authQueries, got)
				}
			}
		}
	}
}

// TestPlaintextEntryIsNotRevealed checks that a client with a wrong password cannot tell whether its user is
// listed.
func TestPlaintextEntryIsNotRevealed(t *testing.T) {
	var seen [2]string
	for i, users := range []string{`"a" "pw"`, `"b" "pw"`} {
		seen[i], _, _ = strings.Cut(withUsers(t, "scram-sha-256", users).logIn(t.Context(), "a", "wrong", Present{}), "  log:")
	}
	if seen[0] != seen[1] {
		t.Errorf("listed:\n%s\nnot listed:\n%s", seen[0], seen[1])
	}
}

// TestOnlyTheFirstLoginDerivesKeys checks that an event loop never derives SCRAM keys, and runs later logins
// itself.
func TestOnlyTheFirstLoginDerivesKeys(t *testing.T) {
	tr := withUsers(t, "scram-sha-256", `"a" "pw"`)
	var prompt []bool
	for range 2 {
		tr.prepare("a", Present{})
		prompt = append(prompt, tr.x.Prompt())
		tr.show(tr.x.Start(t.Context()))
		if tr.run(t.Context(), NewPasswordCredential("pw"), nil); tr.step.Done == nil {
			t.Fatal(tr.out.String())
		}
	}
	if got := fmt.Sprint(prompt); got != "[false true]" {
		t.Errorf("Prompt returned %s", got)
	}
}
