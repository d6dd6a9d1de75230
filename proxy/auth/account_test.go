package auth

import (
	"errors"
	"fmt"
	"testing"
)

// TestAccessRefusals checks that the errors for a refused database match PostgreSQL's (postinit.c).
func TestAccessRefusals(t *testing.T) {
	for entry, want := range map[Entry]string{
		EntryNoDatabase:    "3D000 database \"d\" does not exist",
		EntryInvalid:       "55000 cannot connect to invalid database \"d\"",
		EntryNoConnections: "55000 database \"d\" is not currently accepting connections",
		EntryDenied:        "42501 permission denied for database \"d\"",
	} {
		err, ok := errors.AsType[*Error]((&Access{Entry: entry}).LoginError("d"))
		if !ok || err.Code+" "+err.Message != want {
			t.Errorf("%v, want %s", err, want)
		}
	}
	if err := new(Access).LoginError("d"); err != nil {
		t.Error(err)
	}
}

func TestAccountSettings(t *testing.T) {
	a := Account{Settings: `{TimeZone=UTC,"search_path=\\"a b\\", c","app.x=\303\244\\\\b",timezone=CET,role=admin=77}`}
	want := `[{search_path "a b", c} {app.x ä\b} {timezone CET} {role admin}]`
	if got := fmt.Sprint(a.SettingList()); got != want {
		t.Errorf("settings %s, want %s", got, want)
	}
	if got := fmt.Sprint((&Account{Settings: "{role=gone=}"}).SettingList()); got != "[{role none}]" {
		t.Errorf("a role that the login could not take: %s", got)
	}
}
