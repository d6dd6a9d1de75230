package member

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

func TestDatabaseNeedsOfOffer(t *testing.T) {
	got := invite.Needs{Locales: []string{"de_DE"}}
	addDatabaseNeeds(&got, &cluster.ServerConfiguration{
		Extensions: []cluster.Extension{{Name: "vector", Files: []string{"vector.so"}}},
		Needs: []cluster.HostNeed{
			{Database: "shop", Locale: "de_DE", Recorded: "2.36", Actual: "2.41"},
			{Database: "stock", Locale: "de_DE", Recorded: "2.36", Actual: "2.41"},
			{Database: "stock", Collation: "unversioned", Locale: "C.utf8"},
			{Database: "stock", Collation: "sv", ICU: true, Locale: "sv", Recorded: "153.120", Actual: "153.120"},
			{Database: "stock", Collation: "gone", Locale: "xx_XX", Recorded: "2.36", Missing: true},
			{Database: "stock", File: "gone.stop", Missing: true},
		},
	})
	want := invite.Needs{
		Locales: []string{"de_DE", "C.utf8"}, Extensions: map[string][]string{"vector": {"vector.so"}},
		Collations: []invite.Collation{{Locale: "de_DE", Version: "2.36"}, {ICU: true, Locale: "sv", Version: "153.120"}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("the needs are %+v, want %+v", got, want)
	}
}

func TestSharedNeeds(t *testing.T) {
	got := fmt.Sprint(sharedNeeds(map[string]string{
		"archive_mode": "off", "archive_command": "/bin/ls %p", "restore_command": "/data/copied | on-another-path | cat | /opt/optional || /bin/cp",
	}, "/data"))
	if want := "[the program cat of restore_command the program /bin/cp of restore_command]"; got != want {
		t.Errorf("sharedNeeds = %s, want %s", got, want)
	}
}
