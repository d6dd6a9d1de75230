package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
		t.Fatal(err)
	}
}

func TestChanges(t *testing.T) {
	const released = `
func Plain(int) {}
func Generic[T any](T) {}
func Takes(*in.State) {}
func TakesConstant(in.Role) {}
func Returns() *in.State { return nil }
const Port = 1
type Alias = in.State
type T struct { Read in.State; Hook func(in.State) }
func (*T) Plain(int) {}
func (*T) Takes([]in.State) {}
type Open interface { A() }
type Closed interface { A() in.State }
type Moved struct { Kept Kind; Lost int }
type Kind int
const First, Second Kind = 1, 2
func Uses(Moved) {}
func Makes() *Moved { return nil }
func MakesOther() *Moved { return nil }
`
	t.Chdir(t.TempDir())
	const head = "package p\nimport \"example.com/m/internal/in\"\n"
	write(t, "go.mod", "module example.com/m\ngo 1.26\n")
	write(t, "internal/in/in.go", "package in\ntype State struct{}\ntype Role int\nfunc Gone() {}\n")
	write(t, "p/p.go", head+released)
	write(t, "q/q.go", "package q\nfunc F() {}\n")
	if err := errors.Join(run([]string{"api.gz"}, true), run([]string{"api.gz"}, false)); err != nil {
		t.Fatal(err)
	}

	write(t, "internal/in/in.go", `package in
type State struct{}
type Role int
type Moved struct { Kept Kind }
type Kind int
const First, Second Kind = 1, 3
func Uses(Moved) {}
`)
	write(t, "q/q.go", "package main\nfunc main() {}\n")
	write(t, "p/p.go", head+`
func Added() {}
func Plain(...int) {}
func Generic[T any](T) {}
func TakesConstant(in.Role, int) {}
const Port = 2
type Alias = in.State
type T struct { Hook func() }
func (*T) Takes() {}
type Open interface { A(); B() }
type Closed interface { A() in.State; B() }
type Moved = in.Moved
type Kind = in.Kind
const First, Second = in.First, in.Second
func Uses(Moved) {}
func Makes() *in.Moved { return nil }
func MakesOther() Moved { return Moved{} }
`)
	err := run([]string{"api.gz"}, false)
	if err == nil {
		t.Fatal("no change was reported")
	}
	var got []string
	for _, line := range strings.Split(err.Error(), "\n")[1:] {
		got = append(got, strings.Split(line, ": ")[1])
	}
	if got, want := strings.Join(got, " "), "(*T).Plain (*T).Takes MakesOther Moved.Lost Open.B Plain Port Returns Second T.Hook T.Read Takes TakesConstant package removed"; got != want {
		t.Errorf("reported %s, want %s\n%v", got, want, err)
	}
}

func TestNewPackage(t *testing.T) {
	t.Chdir(t.TempDir())
	const exports = "package p\nfunc F() {}\n"
	write(t, "go.mod", "module example.com/m\ngo 1.26\n")
	for _, release := range []string{"first", "second"} { // Each release adds a package.
		write(t, release+"/p.go", exports)
		if err := run([]string{release + ".gz"}, true); err != nil {
			t.Fatal(err)
		}
	}
	write(t, "added/p.go", exports)
	write(t, "first/internal/p/p.go", exports)
	write(t, "command/main.go", "package main\nfunc F() {}\nfunc main() {}\n")
	write(t, "suite/doc.go", "package suite\n")
	const want = "example.com/m/added is a new public package, whose API every later release would have to keep; move it below a directory named internal"
	if err := run([]string{"second.gz", "first.gz"}, false); err == nil || err.Error() != want {
		t.Errorf("run = %v, want %s", err, want)
	}
}

func TestOnlyRenamed(t *testing.T) {
	for to, want := range map[string]bool{
		"func() (m/internal/diskowner.Disk, int)":  true,
		"func() (m/internal/diskowner.Disk, uint)": false,
		"func() (m/internal/other.Disk, int)":      false,
	} {
		if got := onlyRenamed("T.F: changed from func() (m/internal/holding.Disk, int) to " + to); got != want {
			t.Errorf("%s: %v, want %v", to, got, want)
		}
	}
}

func TestWidenedMissing(t *testing.T) {
	const from = "Missing: changed from func(context.Context, Config, string, string, Servers, Bounds) ([]string, error) to "
	for to, want := range map[string]bool{
		"func(context.Context, Config, string, string, any, Bounds) ([]string, error)": true,
		"func(context.Context, Config, string, string, any) ([]string, error)":         false,
		"func(context.Context, Config, string, string, int, Bounds) ([]string, error)": false,
	} {
		if got := widenedMissing("github.com/pgproxy/pgproxy/failover/agent", from+to); got != want {
			t.Errorf("widenedMissing for %s = %v, want %v", to, got, want)
		}
	}
}
