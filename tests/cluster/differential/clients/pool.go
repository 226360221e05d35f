// For each line "COUNT URL", posts COUNT requests concurrently, and prints their results on one line.
package main

import (
	"fmt"
	"io"
	"net/http"
	"strings"
)

var client = http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 16}}

func post(url string) string {
	// net/http cannot rewind this body, so it never sends the request again.
	response, err := client.Post(url, "text/plain", io.MultiReader(strings.NewReader("order")))
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%d %s", response.StatusCode, body)
}

func main() {
	for {
		var count int
		var url string
		if _, err := fmt.Scan(&count, &url); err != nil {
			return
		}
		done := make(chan string)
		results := make([]string, count)
		for range results {
			go func() { done <- post(url) }()
		}
		for index := range results {
			results[index] = <-done
		}
		fmt.Println(strings.Join(strings.Fields(strings.Join(results, "|")), " "))
	}
}
