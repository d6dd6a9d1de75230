package work

import (
	"encoding/json"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/steps"
)

var (
	seed   = flag.Uint64("seed", 1, "seed for the random inputs; 0 picks a random seed")
	shapes = flag.Int("shapes", 100, "number of random inputs")
)

// counted lists the packages whose work is counted, relative to this directory.
var counted = []string{"../../lb", "../../proxy/core"}

// instrumentedVariable is set in the environment of the process that has the counters.
const instrumentedVariable = "PGPROXY_TEST_INSTRUMENTED"

func TestMain(m *testing.M) {
	if os.Getenv(instrumentedVariable) != "" {
		os.Exit(m.Run())
	}
	if err := runInstrumented(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// runInstrumented builds this package's tests with counters, and runs them with the arguments of this process.
func runInstrumented() error {
	dir, err := os.MkdirTemp("", "pgproxy-work-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	overlay, err := writeOverlay(dir)
	if err != nil {
		return err
	}
	binary := filepath.Join(dir, "work.test")
	build := exec.Command("go", "test", "-c", "-vet=off", "-overlay", overlay, "-o", binary, ".")
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build the instrumented tests: %w\n%s", err, out)
	}
	// The instrumented binary has no coverage counters.
	args := slices.DeleteFunc(slices.Clone(os.Args[1:]), func(arg string) bool {
		return strings.HasPrefix(arg, "-test.cover") || strings.HasPrefix(arg, "-test.gocover")
	})
	run := exec.Command(binary, args...)
	run.Env, run.Stdout, run.Stderr = append(os.Environ(), instrumentedVariable+"=1"), os.Stdout, os.Stderr
	run.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return run.Run()
}

// writeOverlay writes instrumented copies of the counted packages to dir, and returns the file for the -overlay flag.
func writeOverlay(dir string) (string, error) {
	replace := make(map[string]string)
	for _, pkg := range counted {
		files, err := filepath.Glob(filepath.Join(pkg, "*.go"))
		if err != nil {
			return "", err
		}
		for _, file := range files {
			if strings.HasSuffix(file, "_test.go") {
				continue
			}
			source, err := instrument(file)
			if err != nil {
				return "", err
			}
			replace[file] = filepath.Join(dir, fmt.Sprint(len(replace), ".go"))
			if err := os.WriteFile(replace[file], source, 0o600); err != nil {
				return "", err
			}
		}
	}
	text, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	overlay := filepath.Join(dir, "overlay.json")
	return overlay, os.WriteFile(overlay, text, 0o600)
}

// passes lists the standard library functions that may scan their whole first argument without allocating or
// calling back. Each maps to the function in package steps that counts the scan.
var passes = map[string]string{
	"slices.Contains": "Slice", "slices.Index": "Slice", "slices.Delete": "Slice", "slices.Insert": "Slice", "slices.Sort": "Slice",
	"bytes.Contains": "Text", "strings.Contains": "Text", "strings.Count": "Text",
}

// instrument returns the source of a file with step counters inserted.
func instrument(path string) ([]byte, error) {
	source, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	set := token.NewFileSet()
	file, err := parser.ParseFile(set, path, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	insertions := make(map[int]string)
	insert := func(at token.Pos, text string) { insertions[set.Position(at).Offset] += text }
	count := func(body *ast.BlockStmt) { insert(body.Lbrace+1, "_steps.Count++;") }
	insert(file.Name.End(), `; import _steps "github.com/pgproxy/pgproxy/internal/testing/steps"`)
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.FuncDecl:
			count(n.Body)
		case *ast.FuncLit:
			count(n.Body)
		case *ast.ForStmt:
			count(n.Body)
		case *ast.RangeStmt:
			count(n.Body)
		case *ast.CallExpr:
			if pass, ok := passes[string(source[set.Position(n.Fun.Pos()).Offset:set.Position(n.Fun.End()).Offset])]; ok {
				insert(n.Args[0].Pos(), "_steps."+pass+"(")
				insert(n.Args[0].End(), ")")
			}
		}
		return true
	})
	var out []byte
	for i, c := range source {
		out = append(append(out, insertions[i]...), c)
	}
	return append(out, "\nvar _ = _steps.Count\n"...), nil
}

// work is the cost of a function call, in counted steps and allocated bytes.
type work struct{ steps, bytes int64 }

func measure(f func()) work {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	start := steps.Count
	f()
	runtime.ReadMemStats(&after)
	return work{steps.Count - start, int64(after.TotalAlloc - before.TotalAlloc)}
}

// These factors limit the growth of the work for ten times the input. Quadratic work would grow by a factor
// of 100. The margin allows for sorting in the steps, and for the growth of slices in the bytes.
const (
	maxStepsFactor = 16
	maxBytesFactor = 30
)

// wantLinear compares the work for an input of size n with that for 10 n. prepare builds the input and returns the
// function that is measured.
func wantLinear(t *testing.T, name string, n int, prepare func(n int) func()) {
	t.Helper()
	small, large := measure(prepare(n)), measure(prepare(10*n))
	if small.steps == 0 {
		t.Fatalf("%s: no step was counted", name)
	}
	const buffers = 64 << 10 // allowance for buffers that only the larger input needs
	if large.steps > maxStepsFactor*small.steps || large.bytes > maxBytesFactor*(small.bytes+buffers) {
		t.Errorf("%s: size %d takes %d steps and %d bytes, size %d takes %d steps and %d bytes",
			name, n, small.steps, small.bytes, 10*n, large.steps, large.bytes)
	}
}

// newRand returns the source of random inputs, and logs its seed.
func newRand(t *testing.T) *rand.Rand {
	s := *seed
	if s == 0 {
		s = rand.Uint64()
	}
	t.Logf("seed %d", s)
	return rand.New(rand.NewPCG(s, 0))
}
