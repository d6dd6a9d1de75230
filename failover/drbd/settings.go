package drbd

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"
)

// handlerEvery is how often a Service reads DRBD's configuration files again.
const handlerCheckInterval = 10 * time.Second

// wrongInKernel describes the options of the running resource that differ from the requirements. It returns "" if none does.
//
// An option that the kernel does not list is not in effect: DRBD 8.4 has no net options while it is StandAlone, and no disk options
// while it is Diskless.
func (d *Device) wrongInKernel(ctx context.Context, isV9 bool) (string, error) {
	text, err := d.run(ctx, "drbdsetup", "show", d.cfg.Resource, "--show-defaults")
	if err != nil {
		return "", err
	}
	var wrong []string
	required := requirements(isV9)
	for line := range strings.Lines(text) { // such as "protocol C; # default"
		option, _, _ := strings.Cut(line, ";")
		words := strings.Fields(option)
		for _, r := range required {
			if len(words) == 2 && words[0] == r.name && words[1] != r.value {
				wrong = append(wrong, fmt.Sprintf("%s %s instead of %s", r.name, words[1], r.value))
			}
		}
	}
	if len(wrong) == 0 {
		return "", nil
	}
	return fmt.Sprintf("DRBD runs with %s; when its files are right, run on that host: drbdadm adjust %s", strings.Join(wrong, ", "), d.cfg.Resource), nil
}

// wrongFencePeer describes a fence-peer handler that is not pgproxy's. It returns "" for pgproxy's. The kernel does not know the
// handlers: drbdadm reads them from the files at each call, so a change takes effect without `adjust`.
func (d *Device) wrongFencePeer(ctx context.Context) (string, error) {
	resource, err := readResource(ctx, d.run, d.cfg.Resource)
	if err != nil {
		return "", err
	}
	if line := resource.wrongHandler("fence-peer"); line != "" {
		return "DRBD's files need " + line, nil
	}
	return "", nil
}

// settingsWatch checks the settings that DRBD has in effect. When they cannot be read, as on an overloaded host, the last result stands.
type settingsWatch struct {
	mu struct {
		sync.Mutex
		kernel, handler string    // what was last found wrong
		filesRead       time.Time // without an error
	}
}

// check returns Look.Unsafe and Look.Unchecked.
func (w *settingsWatch) check(ctx context.Context, d *Device, isV9 bool) (unsafe, unchecked string) {
	w.mu.Lock()
	filesDue := time.Since(w.mu.filesRead) >= handlerCheckInterval
	w.mu.Unlock()

	kernel, kernelErr := d.wrongInKernel(ctx, isV9)
	var handler string
	var handlerErr error
	if filesDue {
		handler, handlerErr = d.wrongFencePeer(ctx)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	if kernelErr == nil {
		w.mu.kernel = kernel
	}
	if filesDue && handlerErr == nil {
		w.mu.handler, w.mu.filesRead = handler, time.Now()
	}
	if err := cmp.Or(kernelErr, handlerErr); err != nil {
		unchecked = fmt.Sprintf("check DRBD's settings: %v", err)
	}
	return cmp.Or(w.mu.kernel, w.mu.handler), unchecked
}
