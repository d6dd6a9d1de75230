package vip

import (
	"net"
	"net/netip"

	"github.com/mdlayher/arp"
	"golang.org/x/net/bpf"
)

var (
	broadcast = net.HardwareAddr{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	zeroMAC   = net.HardwareAddr{0, 0, 0, 0, 0, 0}
)

// frame is a packet without its Ethernet header, together with the destination MAC address.
type frame struct {
	to      net.HardwareAddr
	payload []byte
}

// arpRequest builds an ARP request for target. If from is the zero Addr, the request is a probe from 0.0.0.0,
// which does not update any host's ARP cache (RFC 5227 section 2.1.1).
func arpRequest(hw net.HardwareAddr, from, target netip.Addr, to net.HardwareAddr) (frame, error) {
	if !from.IsValid() {
		from = netip.IPv4Unspecified()
	}
	return arpFrame(arp.OperationRequest, hw, from, zeroMAC, target, to)
}

// arpAnnouncement builds a gratuitous ARP request and reply (RFC 5227 section 2.3). Both are sent because
// some switches and hosts ignore one form. The reply has our MAC address as both sender and target. Otherwise
// Linux ignores it if its cache entry is less than a second old (locktime).
func arpAnnouncement(hw net.HardwareAddr, addr netip.Addr) ([]frame, error) {
	request, err := arpFrame(arp.OperationRequest, hw, addr, zeroMAC, addr, broadcast)
	if err != nil {
		return nil, err
	}
	reply, err := arpFrame(arp.OperationReply, hw, addr, hw, addr, broadcast)
	return []frame{request, reply}, err
}

func arpFrame(op arp.Operation, hw net.HardwareAddr, from netip.Addr, toHW net.HardwareAddr, target netip.Addr, dst net.HardwareAddr) (frame, error) {
	p, err := arp.NewPacket(op, hw, from, toHW, target)
	if err != nil {
		return frame{}, err
	}
	payload, err := p.MarshalBinary()
	return frame{dst, payload}, err
}

// arpOwner returns the sender's MAC address if the ARP packet's sender IP is addr, and nil otherwise. A probe
// for addr does not count as a claim, because switches send probes to track the devices on their ports.
func arpOwner(payload []byte, addr netip.Addr) net.HardwareAddr {
	var p arp.Packet
	if p.UnmarshalBinary(payload) != nil || p.SenderIP != addr || len(p.SenderHardwareAddr) != len(zeroMAC) {
		return nil
	}
	return p.SenderHardwareAddr
}

// arpFilter returns a BPF program that accepts only ARP packets whose sender IP is addr. Offsets are relative
// to the ARP header (RFC 826).
func arpFilter(addr netip.Addr) []bpf.Instruction {
	const senderIP = 14
	a := addr.As4()
	return []bpf.Instruction{
		bpf.LoadAbsolute{Off: senderIP, Size: 4},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: be32(a[:]), SkipFalse: 1},
		bpf.RetConstant{Val: packetSize},
		bpf.RetConstant{Val: 0},
	}
}
