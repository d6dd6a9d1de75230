package main

import (
	"encoding/json"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
)

// withDialog gives cmd the flags of d and --output, connects d to the command's streams, and returns cmd.
func withDialog(cmd *cobra.Command, d *dialog.Dialog) *cobra.Command {
	d.AddFlags(cmd.Flags())
	format := cmd.Flags().StringP("output", "o", "text", "output format: text, or json for one line with the result, and the text on standard error")
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch d.Stdin, d.Stdout = cmd.InOrStdin(), cmd.OutOrStdout(); *format {
		case "text", "table": // The operator commands call their text "table".
		case "json":
			d.Scripted, d.Stdout = true, cmd.ErrOrStderr()
		default:
			return usageError{fmt.Errorf("invalid output format %q: use text or json", *format)}
		}
		if err := run(cmd, args); err != nil || !d.Scripted {
			return err
		}
		if err := json.NewEncoder(cmd.OutOrStdout()).Encode(d.Result); err != nil {
			return fmt.Errorf("print result: %w", err)
		}
		return nil
	}
	return cmd
}
