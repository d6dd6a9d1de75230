package drbd

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"
)

// handlerCheckInterval is how often a Service rereads the fence-peer handler from DRBD's configuration files.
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
	for line := range strings.Lines(text) { // for example "protocol C; # default"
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
	return fmt.Sprintf("DRBD runs with %s; correct its configuration files if necessary, then run on that host: drbdadm adjust %s", strings.Join(wrong, ", "), d.cfg.Resource), nil
}

// wrongFencePeer returns a message if the fence-peer handler is not pgproxy's, or "" if it is. It checks the
// configuration files rather than the kernel, because drbdadm reads the handlers from the files at each call.
// A change therefore takes effect without `adjust`.
func (d *Device) wrongFencePeer(ctx context.Context) (string, error) {
	resource, err := readResource(ctx, d.run, d.cfg.Resource)
	if err != nil {
		return "", err
	}
	if line := resource.wrongHandler("fence-peer"); line != "" {
		return "DRBD's configuration files need " + line, nil
	}
	return "", nil
}

// settingsWatch checks DRBD's active settings. If they cannot be read, for example on an overloaded host, it
// keeps the previous result.
type settingsWatch struct {
	mu struct {
		sync.Mutex
		kernel, handler string    // last results of wrongInKernel and wrongFencePeer
		filesRead       time.Time // when the configuration files were last read successfully
	}
}

// check inspects DRBD's active settings. unsafe describes the settings that put acknowledged commits at risk,
// and unchecked is the reason why the settings could not be read. Each is "" if it does not apply.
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
