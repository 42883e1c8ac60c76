// Creates a container, which Holdfast never does itself: create-container.js ENDPOINT ACCOUNT KEY NAME
import { BlobServiceClient, StorageSharedKeyCredential } from "@azure/storage-blob";

const [endpoint, account, key, name] = process.argv.slice(2);
await new BlobServiceClient(endpoint, new StorageSharedKeyCredential(account, key)).createContainer(name);
