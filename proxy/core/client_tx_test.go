package core

import (
	"os"
	"testing"
)

// TestMain makes every script, simulation and fuzzer compare clientTx with the separate fields whenever the core reads them.
func TestMain(m *testing.M) {
	txDisagrees = func() { panic("BUG: clientTx contradicts the separate fields") }
	os.Exit(m.Run())
}

// checkTx compares all states after a call into the core.
func (x *exchange) checkTx() {
	for state := txUnopened; state <= txLost; state++ {
		x.txIs(state)
	}
	x.inLostTx()
}
