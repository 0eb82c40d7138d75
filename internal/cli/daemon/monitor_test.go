//go:build integration

package daemon

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

// sickGateway is a service whose broker is ready.
type sickGateway struct{ healthChecker }

func (sickGateway) Health() error               { return errors.New("the gateway has no session") }
func (sickGateway) Ready(context.Context) error { return nil }

func TestReadyNamesAGatewaysFault(t *testing.T) {
	response := httptest.NewRecorder()
	routes := new(monitor).attach(sickGateway{}, http.NotFoundHandler())
	routes.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/ready", nil))
	require.Equal(t, http.StatusOK, response.Code)
	require.Equal(t, "ok\nwarning: /health fails: the gateway has no session\n", response.Body.String())
}
