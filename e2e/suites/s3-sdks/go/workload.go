package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/feature/s3/transfermanager"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"
)

type workload struct {
	*s3.Client
	bucket *string
	prefix string
}

// runWorkload runs the steps that workloads.py describes.
func runWorkload(bucket, prefix, oddName string) {
	ctx := context.Background()
	settings, err := config.LoadDefaultConfig(ctx)
	must(err)
	w := workload{s3.NewFromConfig(settings), &bucket, prefix}
	step("multipart")(transfermanager.New(w.Client).UploadObject(ctx, &transfermanager.UploadObjectInput{
		Bucket: w.bucket, Key: w.key("large"), Body: load("large"),
	}))
	step("put")(w.put(oddName, s3.PutObjectInput{Body: load("small"), Metadata: map[string]string{"color": "dark blue"}}))
	empty, err := w.put("changing", s3.PutObjectInput{})
	must(err)
	step("put-checksum")(w.put("checksum", s3.PutObjectInput{Body: load("small"), ChecksumAlgorithm: "SHA256"}))
	step("copy")(w.CopyObject(ctx, &s3.CopyObjectInput{
		Bucket: w.bucket, Key: w.key("copy"), CopySource: aws.String(bucket + "/" + prefix + "checksum"),
	}))
	step("get-empty")(w.get("changing", nil))
	step("put-if-absent")(w.put("changing", s3.PutObjectInput{Body: strings.NewReader("x"), IfNoneMatch: aws.String("*")}))
	step("put-if-match")(w.put("changing", s3.PutObjectInput{Body: load("small"), IfMatch: empty.ETag}))
	step("get-changed")(w.get("changing", nil))
	step("get-large")(w.get("large", nil))
	step("get-range")(w.get("large", aws.String("bytes=100-199")))
	step("list")(w.list())
	step("presigned-get")(w.getPresigned(oddName))
	step("put-unseekable")(w.put("stream", s3.PutObjectInput{
		Body: io.MultiReader(load("small")), ContentLength: aws.Int64(load("small").Size()),
	}))
	step("put-unseekable-with-option")(w.PutObject(ctx, &s3.PutObjectInput{
		Bucket: w.bucket, Key: w.key("unsigned-stream"),
		Body: io.MultiReader(load("small")), ContentLength: aws.Int64(load("small").Size()),
	}, streamUploads))
	step("delete")(w.DeleteObjects(ctx, &s3.DeleteObjectsInput{
		Bucket: w.bucket, Delete: &types.Delete{Objects: []types.ObjectIdentifier{{Key: w.key("changing")}}},
	}))
	step("get-deleted")(w.get("changing", nil))
}

// streamUploads is the option that docs/reference/s3-clients.md gives for bodies that cannot seek.
func streamUploads(o *s3.Options) {
	o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
	o.APIOptions = append(o.APIOptions, v4.SwapComputePayloadSHA256ForUnsignedPayloadMiddleware)
}

func (w workload) key(name string) *string { return aws.String(w.prefix + name) }

func (w workload) put(name string, input s3.PutObjectInput) (*s3.PutObjectOutput, error) {
	input.Bucket, input.Key = w.bucket, w.key(name)
	return w.PutObject(context.Background(), &input)
}

func (w workload) get(name string, span *string) (string, error) {
	response, err := w.GetObject(context.Background(), &s3.GetObjectInput{Bucket: w.bucket, Key: w.key(name), Range: span})
	if err != nil {
		return "", err
	}
	return hash(response.Body)
}

func (w workload) getPresigned(name string) (string, error) {
	input := &s3.GetObjectInput{Bucket: w.bucket, Key: w.key(name)}
	presigned, err := s3.NewPresignClient(w.Client).PresignGetObject(context.Background(), input)
	must(err)
	response, err := http.Get(presigned.URL)
	if err != nil {
		return "", err
	}
	return hash(response.Body)
}

func (w workload) list() (string, error) {
	var names []string
	pages := s3.NewListObjectsV2Paginator(w, &s3.ListObjectsV2Input{Bucket: w.bucket, Prefix: &w.prefix, MaxKeys: aws.Int32(2)})
	for pages.HasMorePages() {
		page, err := pages.NextPage(context.Background())
		if err != nil {
			return "", err
		}
		for _, object := range page.Contents {
			names = append(names, strings.TrimPrefix(*object.Key, w.prefix))
		}
	}
	return strings.Join(names, ","), nil
}

func load(file string) *bytes.Reader {
	data, err := os.ReadFile(file)
	must(err)
	return bytes.NewReader(data)
}

func hash(body io.ReadCloser) (string, error) {
	defer body.Close()
	data, err := io.ReadAll(body)
	return fmt.Sprintf("%x", sha256.Sum256(data)), err
}

// step returns a function that prints the step's outcome.
func step(name string) func(any, error) {
	return func(result any, err error) {
		var refusal smithy.APIError
		if errors.As(err, &refusal) {
			result = refusal.ErrorCode()
		} else if err != nil {
			result = err
		} else if _, isText := result.(string); !isText {
			result = "ok"
		}
		fmt.Println(name, result)
	}
}
