//! The code of "Files".

use anyhow::Result;
use minca_client::files::SealedFile;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};

use crate::support::folders::SharedFolder;

#[derive(Serialize, Deserialize)]
struct Photo {
    caption: String,
    image: SealedFile,
}

#[tokio::test]
async fn the_page_runs() -> Result<()> {
    let folder = SharedFolder::new();
    let space = folder.handle("laptop");
    let path = folder.path("cat.jpg");
    fs::write(&path, "cat")?;
    let photos = space.collection::<Photo>("app.photo");
    let photo = photos.create_with_file(File::open(&path)?, |image| Photo {
        caption: "Our cat".into(),
        image,
    })?;
    let bytes = space.load_file(&photo.value.image).await?;
    assert_eq!(bytes, b"cat");

    fs::write(&path, "cropped")?;
    let cropped = space.add_file(&mut File::open(&path)?)?;
    photos.update(&photo.key, |photo| photo.image = cropped)?;
    assert_eq!(space.load_file(&cropped).await?, b"cropped");
    assert!(space.load_file(&photo.value.image).await.is_err());
    Ok(())
}
