package main

import (
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

// The manifest runs the image that the manual builds. Without a tag and a pull policy, Kubernetes would pull a public
// image of that name.
func TestManifestRunsTheManualsImage(t *testing.T) {
	manual, err := os.ReadFile("../../mq/docs/operations/deploy.md")
	require.NoError(t, err)
	manifest, err := os.ReadFile("service/statefulset.yaml")
	require.NoError(t, err)

	built := regexp.MustCompile(`docker build -t (\S+:\S+)`).FindSubmatch(manual)
	require.NotNil(t, built)
	require.Contains(t, string(manifest), "image: "+string(built[1])+" ")
	require.Contains(t, string(manifest), "imagePullPolicy: IfNotPresent")
}
