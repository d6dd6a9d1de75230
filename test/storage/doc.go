// Package storage tests pgproxy with a PostgreSQL server on a DRBD disk. The TestReal tests use two User-mode
// Linux virtual machines with DRBD 8.4, which the scripts in the directory pair build and run. The other
// tests use the DRBD model in internal/testing/drbdpair. The tests need root, but not /dev/kvm.
//
// The machines of the TestRealPage tests boot Debian with systemd, and follow the procedure in docs/drbd.md.
//
// The script testdata/pair runs against both real DRBD and the model, to verify that the model behaves like
// DRBD.
package storage
