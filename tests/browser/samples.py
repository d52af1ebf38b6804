"""Content for the files in the browser tests."""

import io
import wave

from PIL import Image

MARKUP_NAME = "<img src=x onerror=alert(1)> & #1?.txt"
RECORD = """async () => {
  const canvas = Object.assign(document.createElement("canvas"), { width: 320, height: 180 });
  const recorder = new MediaRecorder(canvas.captureStream(), { mimeType: "video/webm;codecs=vp8" });
  const context = canvas.getContext("2d");
  recorder.start();
  for (let frame = 0; frame < 40; frame++) {
    context.fillStyle = `hsl(${frame * 9} 60% 50%)`;
    context.fillRect(0, 0, 320, 180);
    await new Promise((resolve) => setTimeout(resolve, 30));
  }
  const { data } = await new Promise((resolve) => { recorder.ondataavailable = resolve; recorder.stop(); });
  return [...new Uint8Array(await data.arrayBuffer())];
}"""


def picture(width=2, height=3, format="PNG"):
    content = io.BytesIO()
    Image.new("RGB", (width, height), "teal").save(content, format)
    return content.getvalue()


def silence(seconds):
    output = io.BytesIO()
    with wave.open(output, "wb") as sound:
        sound.setparams((2, 2, 44_100, 0, "NONE", ""))
        sound.writeframes(bytes(4 * 44_100 * seconds))
    return output.getvalue()
