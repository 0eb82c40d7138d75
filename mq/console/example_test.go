package console_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/console"
)

func Example() {
	cluster, err := mq.StartCluster(context.Background(), mq.ClusterConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Close()
	mux := http.NewServeMux()
	server := httptest.NewServer(mux) // stands for the program's own server
	defer server.Close()

	page, err := console.New(console.Config{Cluster: cluster})
	if err != nil {
		log.Fatal(err)
	}
	defer page.Close()
	mux.Handle("/debug/mq/", page)

	resp, err := http.Get(server.URL + "/debug/mq/")
	if err != nil {
		log.Fatal(err)
	}
	defer resp.Body.Close()
	fmt.Println(resp.Status, resp.Header.Get("Content-Type"))
	// Output: 200 OK text/html; charset=utf-8
}
