package agent

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// TestLinkedMove checks that linked directories replace the old version only if that has not run since its check.
func TestLinkedMove(t *testing.T) {
	for _, control := range []string{"checked", "changed"} {
		a, old := idleAgent(t), t.TempDir()
		data := a.server.DataDir()
		err := errors.Join(a.files.prepare("", ""), os.Mkdir(data+newSuffix, 0o700), os.Mkdir(filepath.Join(old, "global"), 0o700),
			os.WriteFile(filepath.Join(old, "global", "pg_control"), []byte(control), 0o600))
		if err != nil {
			t.Fatal(err)
		}
		err = a.moveIntoPlace(&swap{Phase: swapMoving, Dirs: []string{data}, LinkedFrom: old, OldControl: []byte("checked")})
		_, fallsBack := errors.AsType[*unusableError](err)
		if want := control == "checked"; fallsBack == want || disk.Exists(data) != want || pgupgrade.Disabled(old) != want || disk.Exists(data+newSuffix) {
			t.Errorf("%s: got %v, moved: %t, disabled: %t, want both %t", control, err, disk.Exists(data), pgupgrade.Disabled(old), want)
		}
	}
}

func TestMarkedStandbyIsNotLinked(t *testing.T) {
	marked := &task{state: &cluster.State{Upgrade: &cluster.Upgrade{LinkMarked: true}}}
	err := idleAgent(t).upgrade.link(t.Context(), marked, nil, rebuildPlan{}, &swap{})
	if _, ok := errors.AsType[*unusableError](err); !ok || !strings.Contains(fmt.Sprint(err), "marked for a rebuild") {
		t.Errorf("got %v, want the fallback for an earlier mark", err)
	}
}
