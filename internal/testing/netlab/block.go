package netlab

import (
	"fmt"
	"strings"
	"sync/atomic"
)

// blocks counts the Blocks created so far, to give each one a unique nftables table.
var blocks atomic.Int64

// Block is a rule on the switch that drops a part of the traffic.
type Block struct {
	lab   *Lab
	table string
}

// BlockRequests drops the packets that the host sends to a TCP port of server. Port 0 means all traffic,
// including ARP.
func (h *Host) BlockRequests(server *Host, port int) (*Block, error) {
	return h.lab.block(h, server, "dport", port)
}

// BlockReplies drops the packets that server sends to the host from a TCP port. Port 0 means all traffic,
// including ARP.
func (h *Host) BlockReplies(server *Host, port int) (*Block, error) {
	return h.lab.block(server, h, "sport", port)
}

func (l *Lab) block(from, to *Host, field string, port int) (*Block, error) {
	if from.site != to.site {
		return nil, fmt.Errorf("block traffic from %s to %s: the hosts are at different sites", from.Name, to.Name)
	}
	match := fmt.Sprintf("iifname %q oifname %q", from.port(), to.port())
	if port != 0 {
		match += fmt.Sprintf(" tcp %s %d", field, port)
	}
	return l.drop(match)
}

// LosePackets drops a random percentage of the packets that the host sends and receives on eth0.
func (h *Host) LosePackets(percent int) (*Block, error) {
	match := fmt.Sprintf("%q numgen random mod 100 < %d", h.port(), percent)
	return h.lab.drop("iifname "+match, "oifname "+match)
}

// drop drops the packets that satisfy any of the nftables expressions.
func (l *Lab) drop(matches ...string) (*Block, error) {
	b := &Block{lab: l, table: fmt.Sprintf("block%d", blocks.Add(1))}
	rules := fmt.Sprintf(`add table bridge %[1]s
add chain bridge %[1]s forward { type filter hook forward priority 0; }
`, b.table)
	for _, match := range matches {
		rules += fmt.Sprintf("add rule bridge %s forward %s counter drop\n", b.table, match)
	}
	if err := l.nft(rules); err != nil {
		return nil, err
	}
	return b, nil
}

// Dropped reports whether the rule has dropped a packet.
func (b *Block) Dropped() (bool, error) {
	out, err := b.lab.nftOutput("list", "table", "bridge", b.table)
	return strings.Contains(out, "counter packets ") && !strings.Contains(out, "counter packets 0 "), err
}

// Remove deletes the rule, so that the traffic passes again.
func (b *Block) Remove() error { return b.lab.nft("delete table bridge " + b.table + "\n") }
