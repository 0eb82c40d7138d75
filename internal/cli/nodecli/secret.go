package nodecli

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/internal/security/secret"
)

const secretSynopsis = "secret [FILE], or secret -secret-file FILE -pem DIR"

// Secret runs "vivarium secret", which prints a new secret, or writes it to a new file that only its owner may read.
// With -pem it turns an existing secret into the files for clients in other languages.
func Secret(_ context.Context, args []string, stdout, stderr io.Writer) error {
	set := cmdline.NewFlags("secret")
	var secretFile string
	cmdline.SecretFlag(set, &secretFile)
	pemDir := set.String("pem", "", "write ca.pem and client.pem into this `directory`, for kcat, Python and Java. They are as powerful as the secret")
	err := set.Parse(args)
	if errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(stderr, "usage: vivarium", secretSynopsis)
		set.SetOutput(stderr)
		set.PrintDefaults()
		return err
	}

	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", cmdline.ErrUsage, err)
	case *pemDir != "" && secretFile != "" && set.NArg() == 0:
		return writePEM(secretFile, *pemDir, stdout)
	case set.NFlag() > 0 || set.NArg() > 1:
		return fmt.Errorf("%w: %s", cmdline.ErrUsage, secretSynopsis)
	case set.NArg() == 1:
		return createPrivate(set.Arg(0), []byte(secret.New()+"\n"))
	}
	_, err = fmt.Fprintln(stdout, secret.New())
	return err
}

// writePEM writes both files, or neither. It replaces none.
func writePEM(secretFile, dir string, stdout io.Writer) error {
	trusted, client, err := secret.ClientPEM(secretFile)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}

	caFile, clientFile := filepath.Join(dir, "ca.pem"), filepath.Join(dir, "client.pem")
	if err := createPrivate(caFile, trusted); err != nil {
		return fmt.Errorf("%w: name a new directory", err)
	}
	if err := createPrivate(clientFile, client); err != nil {
		return errors.Join(fmt.Errorf("%w: name a new directory", err), os.Remove(caFile))
	}
	_, err = fmt.Fprintf(stdout, "%s: the authorities to trust\n%s: a client's key and certificate\n"+
		"These files are as powerful as the secret: any client that has them may read, change and delete everything, until the secret is changed.\n",
		caFile, clientFile)
	return err
}

// createPrivate writes a new file that only its owner may read.
func createPrivate(name string, data []byte) error {
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(data)
	return errors.Join(err, file.Sync(), file.Close())
}
