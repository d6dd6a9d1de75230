package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// memoryLimit ends a mutant that allocates or recurses without end. It is in bytes.
const memoryLimit = 1 << 30

// switchSource is the file that the overlay adds to the package. Its verbs take the package's name and the number of
// conditions. A disabled operand is still evaluated, so a mutant behaves like the original until the operand has its
// deciding value, which is false for && and true for ||.
const switchSource = `package %s

import (
	mutationOS "os"
	mutationStrconv "strconv"
	mutationAtomic "sync/atomic"
)

var (
	mutationDisabled, mutationErr = mutationStrconv.Atoi(mutationOS.Getenv("MUTATION_DISABLE"))
	mutationRecord, _ = mutationOS.OpenFile(mutationOS.Getenv("MUTATION_RECORD"), mutationOS.O_WRONLY|mutationOS.O_APPEND, 0)
	mutationRecorded [%d]mutationAtomic.Bool
)

func mutationSwitch(id int, neutral, value bool) bool {
	if value == neutral || mutationErr == nil && id == mutationDisabled {
		return neutral
	}
	if mutationRecord != nil && !mutationRecorded[id].Swap(true) {
		mutationRecord.WriteString(mutationStrconv.Itoa(id) + "\n")
	}
	return value
}
`

// A binary is the test program of a package, with a switch for each condition. A condition's ID is its index.
type binary struct {
	program string
	dir     string // of the tests
}

// build compiles the tests of the package in dir. It writes only to the directory scratch.
func build(ctx context.Context, dir string, conditions []*condition, scratch string) (binary, error) {
	clause, err := parser.ParseFile(token.NewFileSet(), "", conditions[0].source, parser.PackageClauseOnly)
	if err != nil {
		return binary{}, err
	}
	sources := instrument(conditions)
	sources[filepath.Join(dir, "mutation_switch.go")] = fmt.Appendf(nil, switchSource, clause.Name.Name, len(conditions))
	replace := map[string]string{}
	for file, source := range sources {
		replace[file] = filepath.Join(scratch, filepath.Base(file))
		if err := os.WriteFile(replace[file], source, 0o600); err != nil {
			return binary{}, err
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return binary{}, err
	}
	overlayFile := filepath.Join(scratch, "overlay.json")
	if err := os.WriteFile(overlayFile, overlay, 0o600); err != nil {
		return binary{}, err
	}
	b := binary{program: filepath.Join(scratch, "tests"), dir: testedBy(dir)}
	out, err := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-overlay", overlayFile, "-o", b.program, "./"+b.dir).CombinedOutput()
	if err != nil {
		return binary{}, fmt.Errorf("compile the tests: %w\n%s", err, out)
	}
	if _, err := os.Stat(b.program); err != nil {
		return binary{}, errors.New("it has no tests")
	}
	return b, nil
}

// testedBy returns the package whose tests cover the one in dir. An internal package without tests relies on its parent's.
func testedBy(dir string) string {
	if tests, _ := filepath.Glob(dir + "/*_test.go"); len(tests) > 0 { // the pattern is well-formed
		return dir
	}
	parent, _, _ := strings.Cut(dir, "/internal/")
	return parent
}

// instrument returns the source of each file, with a call of the switch around each condition. Line numbers do not change.
func instrument(conditions []*condition) map[string][]byte {
	type insertion struct {
		offset int
		text   string
	}
	insertions := map[string][]insertion{}
	sources := map[string][]byte{}
	for id, c := range conditions {
		sources[c.file] = c.source
		insertions[c.file] = append(insertions[c.file],
			insertion{c.start, fmt.Sprintf(" mutationSwitch(%d, %t, ", id, c.neutral)}, insertion{c.end, ")"})
	}
	for file, list := range insertions {
		slices.SortStableFunc(list, func(a, b insertion) int { return cmp.Compare(a.offset, b.offset) })
		source := slices.Clone(sources[file])
		for _, in := range slices.Backward(list) {
			source = slices.Insert(source, in.offset, []byte(in.text)...)
		}
		sources[file] = source
	}
	return sources
}

// A result describes one run of a binary.
type result struct {
	passed bool
	output string
	cpu    time.Duration
}

// run runs short tests with fixed seeds and the additional environment variable env. They fail if they exceed
// cpuLimit. The limit is on CPU time so that a busy machine does not make a survivor look like a hang.
func (b binary) run(ctx context.Context, env string, cpuLimit time.Duration, flags ...string) (result, error) {
	timeout := time.Minute + 10*cpuLimit // for a mutant that blocks
	cmd := exec.CommandContext(ctx, b.program, append(flags, "-test.short", "-test.failfast", "-test.timeout="+timeout.String())...)
	cmd.Dir = b.dir
	cmd.Env = append(cmd.Environ(), "RAPID_SEED=1", "RAPID_NOFAILFILE=true", "RAPID_SHRINKTIME=0s", "GOMAXPROCS=1", "GOGC=400", "GOMEMLIMIT=512MiB", env)
	var output limitedBuffer
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := cmd.Start(); err != nil {
		return result{}, err
	}
	var limitErr error
	for resource, limit := range map[int]uint64{unix.RLIMIT_CPU: uint64(cpuLimit.Seconds()), unix.RLIMIT_DATA: memoryLimit, unix.RLIMIT_CORE: 0} {
		if err := unix.Prlimit(cmd.Process.Pid, resource, &unix.Rlimit{Cur: limit, Max: limit}, nil); err != nil {
			limitErr = fmt.Errorf("limit the resources of the tests: %w", err)
			_ = cmd.Process.Kill()
		}
	}
	err := cmd.Wait()
	if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
		return result{}, err
	}
	cpu := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return result{passed: err == nil, output: output.text.String(), cpu: cpu}, cmp.Or(ctx.Err(), limitErr)
}

// A limitedBuffer discards its input after about 16 MiB, because a mutant can print without end.
type limitedBuffer struct{ text bytes.Buffer }

func (b *limitedBuffer) Write(p []byte) (int, error) {
	if b.text.Len() < 16<<20 {
		b.text.Write(p)
	}
	return len(p), nil
}
