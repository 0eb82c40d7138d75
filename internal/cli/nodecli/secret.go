package nodecli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/internal/security/secret"
)

// Secret runs "vivarium secret", which prints a new secret, or writes it to a new file that only its owner may read.
func Secret(_ context.Context, args []string, stdout, stderr io.Writer) error {
	names, err := cmdline.Arguments("secret", "[FILE]", args, stderr)
	if err != nil {
		return err
	}
	if len(names) > 1 {
		return fmt.Errorf("%w: secret [FILE]", cmdline.ErrUsage)
	}
	if len(names) == 0 {
		_, err := fmt.Fprintln(stdout, secret.New())
		return err
	}

	file, err := os.OpenFile(names[0], os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(file, secret.New())
	return errors.Join(err, file.Sync(), file.Close())
}
