// Sends requests with net/http; see tests/net/test_standard_clients.py.
package main

import (
	"bufio"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	client := http.Client{Transport: &http.Transport{ExpectContinueTimeout: time.Hour}}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.SplitN(lines.Text(), " ", 4)
		mode, method, url := words[0], words[1], words[2]
		var body io.Reader = strings.NewReader(words[3])
		if mode == "stream" || mode == "h2c" {
			body = io.MultiReader(body) // Its length is unknown.
		}
		request := must(http.NewRequest(method, url, body))
		switch mode {
		case "expect":
			request.Header.Set("Expect", "100-continue")
		case "h2c":
			request.Header.Set("Connection", "Upgrade")
			request.Header.Set("Upgrade", "h2c")
		case "websocket":
			request.Header.Set("Connection", "Upgrade")
			request.Header.Set("Upgrade", "websocket")
			request.Header.Set("Sec-WebSocket-Version", "13")
			request.Header.Set("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ==")
		}
		response := must(client.Do(request))
		var text []byte
		if response.StatusCode != http.StatusSwitchingProtocols {
			text = must(io.ReadAll(response.Body))
		}
		response.Body.Close()
		fmt.Println(response.StatusCode, strings.TrimSpace(string(text)))
	}
}
