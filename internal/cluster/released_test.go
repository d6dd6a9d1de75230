package cluster

import (
	"encoding"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cause"
)

// addedInRelease120 lists the fields and values that level 9 lacks, in the form of testdata/released/9.txt. Add a
// line only after you have made sure that no member writes the field or value while State.Format is below
// Release120: Command.requiredFormat must hold back a command that has it, and Apply must not produce it.
var addedInRelease120 = []string{
	"cluster.State sites,omitempty map[string]string",
	"cluster.Command sites,omitempty map[string]string",
	"cluster.SyncRule other_site,omitempty bool",
	"cluster.CatchUp near,omitempty bool",
	"cause.Code = fetching_for_site",
	"cause.Code = no_remote_standby",
	"cluster.Kind = sites",
	"cluster.EventKind = site",
	"cause.Code = refuses_logins",
	"cause.Code = no_standby_admits",
	"cause.Code = fetching_for_match",
	"cluster.CatchUp limited,omitempty bool",
	"cause.Code = certificate_rejected",
	"cluster.Upgrade shared,omitempty *cluster.Shared",
	"cluster.Upgrade crashed,omitempty bool",
	"cluster.Upgrade old,omitempty *cluster.OldVersion",
	"cluster.Upgrade downgraded,omitempty bool",
	"cluster.OldVersion standby string",
	"cluster.OldVersion timeline uint32",
	"cluster.OldVersion history,omitempty []cluster.Fork",
	"cluster.OldVersion primary_terms,omitempty []cluster.PrimaryTerm",
	"cluster.OldVersion settings,omitempty map[string]string",
	"cluster.Kind = downgrade",
	"cause.Code = none_upgraded",
	"cause.Code = downgraded",
	"cluster.Upgrade link,omitempty string",
	"cluster.Upgrade link_marked,omitempty bool",
	"cause.Code = only_upgraded",
	"cluster.Command from_primary,omitempty bool",
	"cluster.Recovery from_primary,omitempty bool",
}

// TestLevel9IsFrozen compares the fields and values of State and Command with those of release 1.1.0. A member with
// that release stops at a field or kind that it does not know. Never edit testdata/released/9.txt.
func TestLevel9IsFrozen(t *testing.T) {
	released, current := level9(t), make(map[string]bool)
	describe(t, reflect.TypeFor[State](), current)
	describe(t, reflect.TypeFor[Command](), current)
	for _, line := range slices.Concat(released, addedInRelease120) {
		if !current[line] {
			t.Errorf("the encoding lacks %q, want it kept, because stored data may have it", line)
		}
		delete(current, line)
	}
	for _, line := range slices.Sorted(maps.Keys(current)) {
		t.Errorf("level 9 lacks %q, want it to require Release120 and to be listed in addedInRelease120", line)
	}
}

// TestNewKindsNeedRelease120 checks that no kind of command that level 9 lacks can enter the Raft log at that level.
func TestNewKindsNeedRelease120(t *testing.T) {
	released := level9(t)
	for kind := KindUnknown + 1; int(kind) < len(kindNames); kind++ {
		got := Command{Kind: kind}.Known(&State{Format: Release110})
		if want := slices.Contains(released, "cluster.Kind = "+kind.String()); got != want {
			t.Errorf("Known(%q) at level 9 = %t, want %t; see requiredFormat", kind, got, want)
		}
	}
}

// TestNewCauseNeedsRelease120 checks that level 9 stores the text of a cause whose code it lacks.
func TestNewCauseNeedsRelease120(t *testing.T) {
	c, old := Command{Kind: KindOutage, Cause: &cause.Cause{Code: cause.CertificateRejected, Primary: "h1", Member: "h2"}}, &State{Format: Release110}
	if got := c.For(old); c.Known(old) || !got.Known(old) || got.Reason != c.Cause.String() {
		t.Errorf("at level 9, Known = %t and For = %+v, want false and the text %q", c.Known(old), got, c.Cause)
	}
}

func level9(t *testing.T) []string {
	t.Helper()
	data, err := os.ReadFile("testdata/released/9.txt")
	if err != nil {
		t.Fatal(err)
	}
	return strings.Split(strings.TrimSpace(string(data)), "\n")
}

// describe adds a line for each encoded field of typ and for each value of an enum, and does the same for the types
// of those fields.
func describe(t *testing.T, typ reflect.Type, lines map[string]bool) {
	t.Helper()
	switch typ.Kind() {
	case reflect.Map:
		describe(t, typ.Key(), lines)
		describe(t, typ.Elem(), lines)
	case reflect.Pointer, reflect.Slice, reflect.Array:
		describe(t, typ.Elem(), lines)
	case reflect.Struct:
		if typ == reflect.TypeFor[time.Time]() {
			return
		}
		for f := range typ.Fields() {
			key := f.Tag.Get("json")
			if key == "-" || !f.IsExported() && !f.Anonymous {
				continue
			}
			if key == "" {
				key = f.Name
			}
			if line := fmt.Sprintf("%v %s %v", typ, key, f.Type); !lines[line] {
				lines[line] = true
				describe(t, f.Type, lines)
			}
		}
	default:
		for _, value := range enumValues(t, typ) {
			lines[fmt.Sprintf("%v = %s", typ, value)] = true
		}
	}
}

// enumValues returns the encoded values of an enum, or nil for another type.
func enumValues(t *testing.T, typ reflect.Type) (values []string) {
	t.Helper()
	switch {
	case typ.Kind() == reflect.Uint8 && typ.Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		for n := range 256 {
			if text, err := reflect.ValueOf(n).Convert(typ).Interface().(encoding.TextMarshaler).MarshalText(); err == nil {
				values = append(values, string(text))
			}
		}
	case typ.Kind() == reflect.String && typ.PkgPath() != "":
		// Reflection cannot list constants, so read them from the source.
		files, err := filepath.Glob(filepath.Join("..", path.Base(typ.PkgPath()), "*.go"))
		if err != nil || len(files) == 0 {
			t.Fatalf("the source files of %v are %q, %v; want at least one", typ, files, err)
		}
		constant := regexp.MustCompile(`\b` + typ.Name() + ` += "(.+?)"`)
		for _, file := range files {
			source, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range constant.FindAllSubmatch(source, -1) {
				values = append(values, string(m[1]))
			}
		}
	}
	return values
}
