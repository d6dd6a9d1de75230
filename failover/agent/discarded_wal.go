package agent

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// lossTimeout bounds the reading of the log that is discarded: the server waits for it.
const lossTimeout = 10 * time.Second

// tellLoss says what this server has in its log that the present primary did not get, before a rewind
// or a copy removes it. It is for people: where it cannot be read the server comes back all the same.
func (a *Agent) reportLoss(ctx context.Context, t *task) {
	if a.deps.Loss == nil {
		return
	}
	left, ok := cluster.LeftAt(a.deps.State().History, t.timeline)
	if !ok {
		a.deps.Loss(nil, fmt.Sprintf("the primary's history does not say where it left timeline %d", t.timeline))
		return
	}
	loss, err := a.readLoss(ctx, t.timeline, left)
	if err != nil {
		a.log.Warn("what is discarded is not known", "error", err)
		a.deps.Loss(nil, err.Error())
		return
	}
	a.log.Info("discards what the primary did not get", "transactions", loss.Transactions, "bytes", loss.Bytes)
	a.deps.Loss(&loss, "")
}

// readLoss reads the log that this server has after the point where the timeline was left.
func (a *Agent) readLoss(ctx context.Context, timeline uint32, left cluster.LSN) (cluster.Loss, error) {
	ctx, cancel := context.WithTimeout(ctx, lossTimeout)
	defer cancel()
	// It ends with an error, since the log just stops, and with another one where nothing follows.
	out, err := a.command(ctx, "pg_waldump", "--path="+a.cfg.DataDirectory+"/pg_wal", "--timeline="+strconv.FormatUint(uint64(timeline), 10),
		"--start="+left.String(), "--stats=record").Output()
	if ctx.Err() != nil {
		return cluster.Loss{}, fmt.Errorf("run pg_waldump: %w", ctx.Err())
	}
	if loss, ok := parseLoss(string(out)); ok {
		return loss, nil
	}
	if err = commandError(err); err != nil && strings.Contains(err.Error(), "could not find a valid record after") {
		return cluster.Loss{}, nil
	}
	return cluster.Loss{}, fmt.Errorf("run pg_waldump: %w", err)
}

// parseLoss reads the statistics of pg_waldump 13 to 18: a line for each kind of record, with its
// count after its name, and one of the total, whose last size is that of all.
func parseLoss(text string) (loss cluster.Loss, ok bool) {
	for line := range strings.Lines(text) {
		words := strings.Fields(line)
		if len(words) < 2 {
			continue
		}
		count, err := strconv.ParseUint(words[1], 10, 64)
		switch {
		case err != nil:
		case words[0] == "Transaction/COMMIT", words[0] == "Transaction/COMMIT_PREPARED":
			loss.Transactions += count
		case words[0] == "Total":
			for _, w := range words {
				if size, err := strconv.ParseUint(w, 10, 64); err == nil {
					loss.Bytes, ok = size, true
				}
			}
		}
	}
	return loss, ok
}
