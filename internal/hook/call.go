package hook

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"
)

// call makes one attempt to pass an encoded Event to the hook.
func (c *Config) call(ctx context.Context, event []byte) error {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	send := c.post
	if len(c.Command) > 0 {
		send = c.run
	}
	err := send(ctx, event)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("no result within %v", c.Timeout)
	}
	return err
}

// run runs the command with the event on its standard input. It kills the command's process group when ctx ends.
func (c *Config) run(ctx context.Context, event []byte) error {
	var stderr tail
	cmd := exec.CommandContext(ctx, c.Command[0], c.Command[1:]...)
	cmd.Stdin, cmd.Stderr = bytes.NewReader(event), &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second // a child of the command may keep the pipe open
	// The kernel sends Pdeathsig when the thread that started the command ends (prctl(2)).
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := cmd.Start(); err != nil {
		return err
	}
	// The command must not keep the raised priority of the service. This fails if the priority is already lower.
	_ = syscall.Setpriority(syscall.PRIO_PGRP, cmd.Process.Pid, 0)
	err := cmd.Wait()
	if err == nil || errors.Is(err, exec.ErrWaitDelay) {
		return nil
	}
	if text := strings.TrimSpace(string(stderr)); text != "" {
		return fmt.Errorf("%w: %s", err, text)
	}
	return err
}

// tail is an io.Writer that keeps the last tailLength bytes.
type tail []byte

const tailLength = 300

func (t *tail) Write(p []byte) (int, error) {
	*t = append(*t, p[max(0, len(p)-tailLength):]...)
	*t = (*t)[max(0, len(*t)-tailLength):]
	return len(p), nil
}

// post sends the event to the webhook. It reads the secret files each time, so that they can be rotated.
func (c *Config) post(ctx context.Context, event []byte) error {
	address, err := c.Address()
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, address, bytes.NewReader(event))
	if err != nil {
		return withoutURL(err)
	}
	if request.Header, err = c.Headers(); err != nil {
		return err
	}
	if request.Header.Get("Content-Type") == "" {
		request.Header.Set("Content-Type", "application/json")
	}
	request.Host, request.Close = request.Header.Get("Host"), true
	// A redirect would pass the event and the headers to a server that the operator has not named.
	client := http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	response, err := client.Do(request)
	if err != nil {
		return withoutURL(err)
	}
	defer response.Body.Close()
	if response.StatusCode/100 != 2 {
		return fmt.Errorf("the server responded with status %d", response.StatusCode)
	}
	return nil
}

// withoutURL replaces an error of the HTTP client with a fixed text. The original can quote the URL, its host or
// the server's response, any of which may contain a secret.
func withoutURL(err error) error {
	if _, ok := errors.AsType[*net.DNSError](err); ok {
		return errors.New("the host name cannot be resolved")
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return errors.New("the server's certificate is not trusted, has expired or names another host")
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno
	}
	return errors.New("the server sent no valid HTTP response")
}
