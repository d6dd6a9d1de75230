package cluster

import (
	"encoding"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// frozenLevels lists the released format levels whose fields and values are in testdata/released/LEVEL.txt. Never edit
// those files. Each has all lines of the levels before it.
var frozenLevels = []int{Release150}

// unreleased lists the fields and values that no released level has, in the form of those files. Add a line only after
// you have made sure that no member writes the field or value while State.Format is a released level:
// Command.requiredFormat must hold back a command that has it, and Apply must not produce it.
var unreleased = []string{
	"cluster.Command networks,omitempty []netip.Prefix",
	"cluster.Kind = networks",
	"cluster.State networks,omitempty map[string][]netip.Prefix",
	"cluster.SyncRule auto,omitempty bool",
	"cause.Code = own_sync_names",
	"cause.Code = replaces_own_sync_names",
	"cause.Code = auto_sync_unused",
	"cluster.Change in_place,omitempty bool",
	"cluster.Change last_commit,omitzero time.Time",
	"cluster.Change order,omitempty *cluster.Order",
	"cluster.Change protected,omitempty bool",
	"cluster.Command promoted,omitempty *cluster.Promoted",
	"cluster.Notice order,omitempty *cluster.Order",
	"cluster.Order cause *cause.Cause",
	"cluster.Order command string",
	"cluster.Promoted last_commit,omitzero time.Time",
	"cluster.Promoted unlogged,omitempty bool",
	"cluster.State events_dropped,omitzero time.Time",
}

// TestReleasedLevelsAreFrozen compares the fields and values of State and Command with those of the releases. A member
// with such a release stops at a field or kind that it does not know.
func TestReleasedLevelsAreFrozen(t *testing.T) {
	current := make(map[string]bool)
	describe(t, reflect.TypeFor[State](), current)
	describe(t, reflect.TypeFor[Command](), current)
	unlisted := maps.Clone(current)
	check := func(level int, lines []string) {
		for _, line := range lines {
			if !current[line] {
				t.Errorf("the encoding lacks %q, want it kept, because data of level %d may have it", line, level)
			}
			delete(unlisted, line)
		}
	}
	for _, level := range frozenLevels {
		check(level, frozenLines(t, level))
	}
	check(Format, unreleased)
	for _, line := range slices.Sorted(maps.Keys(unlisted)) {
		t.Errorf("the released levels lack %q, want it to require level %d and to be listed in the variable unreleased", line, Format)
	}
}

// TestNewKindsNeedNewLevel checks that no kind of command that a released level lacks can enter the Raft log at that level.
func TestNewKindsNeedNewLevel(t *testing.T) {
	for _, level := range frozenLevels {
		released := frozenLines(t, level)
		for kind := KindUnknown + 1; int(kind) < len(kindNames); kind++ {
			got := Command{Kind: kind}.Known(&State{Format: level})
			if want := slices.Contains(released, "cluster.Kind = "+kind.String()); got != want {
				t.Errorf("Known(%q) at level %d = %t, want %t; see requiredFormat", kind, level, got, want)
			}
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

// frozenLines returns the fields and values of a released level.
func frozenLines(t *testing.T, level int) []string {
	t.Helper()
	data, err := os.ReadFile(fmt.Sprintf("testdata/released/%d.txt", level))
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
		files, err := filepath.Glob(filepath.Join("../..", strings.TrimPrefix(typ.PkgPath(), "github.com/pgproxy/pgproxy/"), "*.go"))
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
