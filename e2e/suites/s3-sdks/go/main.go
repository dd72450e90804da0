// Reads objects with the AWS SDK for Go and its default settings. clients.py describes the protocol.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"log"
	"os"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/feature/s3/transfermanager"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"
	"github.com/aws/smithy-go/logging"
)

type bucket struct {
	Endpoint     string
	Region       string
	Name         string
	AccessKey    string `json:"access_key"`
	SecretKey    string `json:"secret_key"`
	SessionToken string `json:"session_token"`
}

type request struct {
	Bucket    bucket
	Operation string
	Key       string
	Range     *string
	Part      *int32
	PauseAt   int64 `json:"pause_at"`
}

type result map[string]any

var (
	input   = json.NewDecoder(os.Stdin)
	output  = json.NewEncoder(os.Stdout)
	clients = map[bucket]*s3.Client{}
)

func main() {
	if len(os.Args) > 1 {
		runWorkload(os.Args[1], os.Args[2], os.Args[3])
		return
	}
	operations := map[string]func(*s3.Client, request) (result, error){"get": get, "download": download}
	for input.More() {
		var next request
		must(input.Decode(&next))
		answer, err := operations[next.Operation](clientFor(next.Bucket), next)
		if err != nil {
			answer = result{"error": describe(err)}
		}
		must(output.Encode(answer))
	}
}

func clientFor(bucket bucket) *s3.Client {
	if clients[bucket] == nil {
		keys := credentials.NewStaticCredentialsProvider(bucket.AccessKey, bucket.SecretKey, bucket.SessionToken)
		settings, err := config.LoadDefaultConfig(context.Background(), config.WithRegion(bucket.Region),
			config.WithBaseEndpoint(bucket.Endpoint), config.WithCredentialsProvider(keys), config.WithLogger(logging.Nop{}))
		must(err)
		clients[bucket] = s3.NewFromConfig(settings)
	}
	return clients[bucket]
}

func get(client *s3.Client, request request) (result, error) {
	response, err := client.GetObject(context.Background(), &s3.GetObjectInput{
		Bucket: &request.Bucket.Name, Key: &request.Key, Range: request.Range, PartNumber: request.Part,
	})
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	answer, err := digest(response.Body, request.PauseAt)
	answer["content_length"] = aws.ToInt64(response.ContentLength)
	answer["content_range"] = response.ContentRange
	answer["etag"] = response.ETag
	answer["parts"] = response.PartsCount
	return answer, err
}

func download(client *s3.Client, request request) (result, error) {
	file, err := os.CreateTemp("", "download")
	must(err)
	defer os.Remove(file.Name())
	defer file.Close()
	_, err = transfermanager.New(client).DownloadObject(context.Background(), &transfermanager.DownloadObjectInput{
		Bucket: &request.Bucket.Name, Key: &request.Key, WriterAt: file,
	})
	if err != nil {
		return nil, err
	}
	return digest(file, 0)
}

func digest(body io.Reader, pauseAt int64) (result, error) {
	checksum := crc32.NewIEEE()
	if pauseAt > 0 {
		if _, err := io.CopyN(checksum, body, pauseAt); err != nil {
			return result{}, err
		}
		must(output.Encode(result{"paused": true}))
		must(input.Decode(&result{}))
	}
	rest, err := io.Copy(checksum, body)
	return result{"length": pauseAt + rest, "crc32": checksum.Sum32()}, err
}

func describe(err error) string {
	var response *awshttp.ResponseError
	var failure smithy.APIError
	if errors.As(err, &response) && errors.As(err, &failure) {
		return fmt.Sprint(response.HTTPStatusCode(), " ", failure.ErrorCode())
	}
	return err.Error()
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
