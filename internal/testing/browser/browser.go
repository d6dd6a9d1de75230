package browser

import (
	"bufio"
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"time"
)

// Browser is a running Chromium with one page.
type Browser struct {
	cmd     *exec.Cmd
	dir     string
	to      io.WriteCloser
	session string
	ended   chan struct{} // closed when the browser closes its output pipe

	mu struct {
		sync.Mutex
		last    int
		waiting map[int]chan response
		logged  []string
	}
}

type response struct {
	ID     int             `json:"id"`
	Method string          `json:"method"`
	Params json.RawMessage `json:"params"`
	Result json.RawMessage `json:"result"`
	Error  *struct {
		Message string `json:"message"`
	} `json:"error"`
}

// Start launches Chromium. command builds the exec.Cmd, which lets the caller run the browser on a simulated
// host. The caller must Close the browser.
func Start(ctx context.Context, command func(ctx context.Context, name string, args ...string) *exec.Cmd) (b *Browser, err error) {
	if _, err := exec.LookPath("chromium"); err != nil {
		return nil, fmt.Errorf("find the browser of Debian's package chromium: %w", err)
	}
	b = &Browser{ended: make(chan struct{})}
	b.mu.waiting = make(map[int]chan response)
	if b.dir, err = os.MkdirTemp("", "chromium-"); err != nil {
		return nil, err
	}
	fromUs, to, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	from, toUs, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	b.to = to
	b.cmd = command(ctx, "chromium", "--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-extensions", "--no-proxy-server",
		// do not slow down a window that is not visible
		"--disable-background-timer-throttling", "--disable-renderer-backgrounding",
		"--ignore-certificate-errors", "--remote-debugging-pipe", "--user-data-dir="+b.dir, "about:blank")
	b.cmd.ExtraFiles = []*os.File{fromUs, toUs} // descriptors 3 and 4, which --remote-debugging-pipe uses
	b.cmd.Env = append(os.Environ(), "HOME="+b.dir)
	err = b.cmd.Start()
	_, _ = fromUs.Close(), toUs.Close()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start chromium: %w", err), to.Close(), from.Close(), os.RemoveAll(b.dir))
	}
	go b.read(from)
	if err := b.open(ctx); err != nil {
		return nil, errors.Join(err, b.Close())
	}
	return b, nil
}

// open creates a blank page and attaches to it.
func (b *Browser) open(ctx context.Context) error {
	var target struct{ TargetID string }
	if err := b.call(ctx, "Target.createTarget", map[string]any{"url": "about:blank"}, &target); err != nil {
		return err
	}
	var attached struct{ SessionID string }
	if err := b.call(ctx, "Target.attachToTarget", map[string]any{"targetId": target.TargetID, "flatten": true}, &attached); err != nil {
		return err
	}
	b.session = attached.SessionID
	return errors.Join(b.call(ctx, "Runtime.enable", nil, nil), b.call(ctx, "Log.enable", nil, nil), b.call(ctx, "Page.enable", nil, nil))
}

// Close stops the browser and removes its profile directory.
func (b *Browser) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	b.session = ""
	_ = b.call(ctx, "Browser.close", nil, nil)
	_ = b.to.Close()
	select {
	case <-b.ended:
	case <-ctx.Done():
		_ = b.cmd.Process.Kill()
	}
	_ = b.cmd.Wait()
	return os.RemoveAll(b.dir)
}

// read delivers each response to the call that is waiting for it, and records exceptions and log entries.
func (b *Browser) read(from io.ReadCloser) {
	defer close(b.ended)
	defer from.Close()
	messages := bufio.NewReader(from)
	for {
		data, err := messages.ReadBytes(0)
		if err != nil {
			return
		}
		var a response
		if json.Unmarshal(bytes.TrimSuffix(data, []byte{0}), &a) != nil {
			continue
		}
		b.mu.Lock()
		switch waiting := b.mu.waiting[a.ID]; {
		case waiting != nil:
			delete(b.mu.waiting, a.ID)
			waiting <- a
		case a.Method == "Runtime.exceptionThrown" || a.Method == "Log.entryAdded":
			b.mu.logged = append(b.mu.logged, string(a.Params))
		}
		b.mu.Unlock()
	}
}

// call sends a DevTools request and decodes the response into result.
func (b *Browser) call(ctx context.Context, method string, params map[string]any, result any) error {
	done := make(chan response, 1)
	b.mu.Lock()
	b.mu.last++
	request := map[string]any{"id": b.mu.last, "method": method}
	b.mu.waiting[b.mu.last] = done
	b.mu.Unlock()
	if params != nil {
		request["params"] = params
	}
	if b.session != "" {
		request["sessionId"] = b.session
	}
	data, err := json.Marshal(request)
	if err != nil {
		return fmt.Errorf("encode %s: %w", method, err)
	}
	if _, err := b.to.Write(append(data, 0)); err != nil {
		return fmt.Errorf("ask chromium for %s: %w", method, err)
	}
	select {
	case a := <-done:
		if a.Error != nil {
			return fmt.Errorf("%s: %s", method, a.Error.Message)
		}
		if result == nil {
			return nil
		}
		return json.Unmarshal(a.Result, result)
	case <-b.ended:
		return fmt.Errorf("%s: chromium has ended", method)
	case <-ctx.Done():
		return fmt.Errorf("%s: %w", method, ctx.Err())
	}
}

// Open navigates to url. It does not wait for the page to load.
func (b *Browser) Open(ctx context.Context, url string) error {
	var done struct{ ErrorText string }
	if err := b.call(ctx, "Page.navigate", map[string]any{"url": url}, &done); err != nil {
		return err
	}
	if done.ErrorText != "" {
		return fmt.Errorf("open %s: %s", url, done.ErrorText)
	}
	return nil
}

// Eval evaluates a JavaScript expression and decodes its result into value. If the result is a promise, Eval
// waits for it.
func (b *Browser) Eval(ctx context.Context, expression string, value any) error {
	var done struct {
		Result           struct{ Value json.RawMessage }
		ExceptionDetails json.RawMessage
	}
	if err := b.call(ctx, "Runtime.evaluate", map[string]any{"expression": expression, "returnByValue": true, "awaitPromise": true}, &done); err != nil {
		return err
	}
	if done.ExceptionDetails != nil {
		return fmt.Errorf("evaluate %s: %s", expression, done.ExceptionDetails)
	}
	if value == nil {
		return nil
	}
	return json.Unmarshal(done.Result.Value, value)
}

// Until waits until a JavaScript expression is true. It evaluates the expression every 20 ms.
func (b *Browser) Until(ctx context.Context, expression string) error {
	err := b.Eval(ctx, `new Promise(done => { const look = () => { let is; try { is = `+expression+` } catch { } is ? done(true) : setTimeout(look, 20) }; look() })`, nil)
	if err == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	var text string
	_ = b.Eval(ctx, "document.title + '\\n' + document.body.innerText", &text)
	return fmt.Errorf("until %s: %w\n%s\n%s", expression, err, text, b.Logged())
}

// Logged returns the page's uncaught exceptions and the browser's log entries, which include Content Security
// Policy violations.
func (b *Browser) Logged() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.logged
}

// Show sets the window size and the preferred color scheme.
func (b *Browser) Show(ctx context.Context, width, height int, dark bool) error {
	scheme := "light"
	if dark {
		scheme = "dark"
	}
	return errors.Join(
		b.call(ctx, "Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}, nil),
		b.call(ctx, "Emulation.setEmulatedMedia", map[string]any{"features": []any{map[string]any{"name": "prefers-color-scheme", "value": scheme}}}, nil))
}

// Screenshot writes a PNG of the window to a file.
func (b *Browser) Screenshot(ctx context.Context, file string) error {
	var shot struct{ Data string }
	if err := b.call(ctx, "Page.captureScreenshot", map[string]any{"captureBeyondViewport": false}, &shot); err != nil {
		return err
	}
	png, err := base64.StdEncoding.DecodeString(shot.Data)
	if err != nil {
		return fmt.Errorf("read screenshot: %w", err)
	}
	return os.WriteFile(file, png, 0o644)
}
