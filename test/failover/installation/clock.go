package installation

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/build"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// These are the source changes that BuildSteppable applies. Package time adds an offset in seconds to the
// wall clock, and pgproxy reads that offset from a file. The clock of other processes is not affected.
const (
	nowReads   = "sec, nsec, mono := runtimeNow()"
	nowSteps   = nowReads + "\n\tsec += Step"
	stepSource = "\n// Step is added to the time of day, in seconds.\nvar Step int64\n"
	stepReader = `package main

import (
	"os"
	"strconv"
	"strings"
	"time"
)

func init() {
	path := os.Getenv(%q)
	read := func() {
		content, _ := os.ReadFile(path)
		time.Step, _ = strconv.ParseInt(strings.TrimSpace(string(content)), 10, 64)
	}
	read()
	go func() {
		for range time.Tick(10 * time.Millisecond) {
			read()
		}
	}()
}
`
)

// BuildSteppable builds a pgproxy binary whose wall clock can be changed without changing the machine's clock
// (see rig.Host.StepClock). It returns the binary's path.
func BuildSteppable(ctx context.Context, dir string) (string, error) {
	places, err := exec.CommandContext(ctx, "go", "list", "-f", "{{.Dir}}", "time", "github.com/pgproxy/pgproxy/cmd/pgproxy").Output()
	if err != nil {
		return "", fmt.Errorf("find the sources: %w", err)
	}
	words := strings.Fields(string(places))
	if len(words) != 2 {
		return "", fmt.Errorf("find the sources: they are in %q", places)
	}
	clock := filepath.Join(words[0], "time.go")
	content, err := os.ReadFile(clock)
	if err != nil {
		return "", fmt.Errorf("read the sources: %w", err)
	}
	if strings.Count(string(content), nowReads) != 1 {
		return "", fmt.Errorf("build a pgproxy with a clock of its own: %s reads the time in another way", clock)
	}
	replaced := map[string]string{}
	for original, text := range map[string]string{
		clock:                                   strings.Replace(string(content), nowReads, nowSteps, 1) + stepSource,
		filepath.Join(words[1], "clockstep.go"): fmt.Sprintf(stepReader, rig.ClockVariable),
	} {
		replaced[original] = filepath.Join(dir, filepath.Base(original))
		if err := os.WriteFile(replaced[original], []byte(text), 0o644); err != nil {
			return "", fmt.Errorf("write the sources: %w", err)
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replaced})
	if err != nil {
		return "", fmt.Errorf("list the sources: %w", err)
	}
	list := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(list, overlay, 0o644); err != nil {
		return "", fmt.Errorf("list the sources: %w", err)
	}
	// The race detector would report the unsynchronized write of time.Step.
	return build.Program(ctx, dir, "pgproxy", build.Options{Static: true, Flags: []string{"-overlay", list}})
}
