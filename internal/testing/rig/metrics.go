package rig

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Get fetches path from the member's metrics port. It connects from the same host, so it works even if the
// host is cut off.
func (h *Host) Get(ctx context.Context, path string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	transport := &http.Transport{DialContext: h.Net.DialContext, DisableKeepAlives: true}
	url := "http://" + net.JoinHostPort(h.IP, strconv.Itoa(metricsPort)) + path
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", fmt.Errorf("ask %s for %s: %w", h.Name, path, err)
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return "", fmt.Errorf("ask %s for %s: %w", h.Name, path, err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return "", fmt.Errorf("ask %s for %s: %w", h.Name, path, err)
	}
	return string(body), nil
}

// Metric returns the value of one of the member's metrics. name must include any labels exactly as they are
// printed, as in `pgproxy_backend_up{backend="h1"}`.
func (h *Host) Metric(ctx context.Context, name string) (float64, error) {
	all, err := h.Get(ctx, "/metrics")
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(all) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			return strconv.ParseFloat(strings.TrimSpace(value), 64)
		}
	}
	return 0, fmt.Errorf("read metrics of %s: no %s", h.Name, name)
}
